"""Tests that stored entries and snapshots of log version 17 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire, RenewMany
from mufakat_server.services.queue.replicated.model.commands import Enqueue, Pop
from tests.services.log import Log

STORED = Path(__file__).with_name("log_version_17.msgpack")
#: The time between two entries.
STEP_MS = 300_000

COMMANDS = {
    "lock": (
        RaiseVersion(17),
        Acquire("a", "first", ttl_ms=3 * STEP_MS),
        Acquire("b", "second", ttl_ms=3 * STEP_MS),
        RenewMany((("a", "first", 1), ("b", "second", 1)), 5 * STEP_MS),
    ),
    "queue": (
        RaiseVersion(17),
        SetLimits((("queues_max", 1),)),
        Enqueue("idle", b"1"),
        Pop("idle"),
        Enqueue("too early", b"2"),
        Enqueue("new", b"3"),
    ),
}


def replayed(group, entries):
    log = Log(group)
    for entry in entries:
        log.apply(entry, STEP_MS)
    return log


def restored(group):
    entries, chunks = unpack(STORED.read_bytes())[group]
    log = replayed(group, entries)
    assert list(log.machine.snapshot()) == chunks
    return log.restored()


def test_only_the_hold_with_the_right_token_is_renewed():
    log = restored("lock")

    log.advance(4 * STEP_MS)

    assert (log.machine.inner.validate("a", 1)["ok"], log.machine.inner.validate("b", 2)["ok"]) == (True, False)


def test_the_idle_queue_has_made_room_after_ten_minutes():
    assert list(restored("queue").machine.inner.store.queues) == ["new"]


if __name__ == "__main__":
    logs = {group: [*map(encode_command, commands)] for group, commands in COMMANDS.items()}
    STORED.write_bytes(pack({name: [log, [*replayed(name, log).machine.snapshot()]] for name, log in logs.items()}))
