"""Tests that the preconditions of log version 22 keep their stored forms. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import EditLine, Put
from mufakat_server.services.lock.replicated.commands import Acquire, ForceRelease
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.messages import READY
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.schedules.commands import Schedule, Unschedule
from mufakat_server.services.queue.replicated.storage.preconditions import settings_version
from mufakat_server.services.queue.replicated.sweeps.commands import StartSweep
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_22_preconditions.msgpack")


def log_of(group, *applied):
    return [*map(encode_command, (RaiseVersion(22), *applied))]


def queue_log():
    """The versions are hashes, so the stored entries also pin how these are computed."""
    first = (
        commands.Configure("a", dead_letter_queue="letters"),
        commands.ConfigureGroup("a", "g", 2),
        Schedule("s", "a", b"1", 0, 0, 0, "", "UTC", 60_000, "last", 5, 60_005),
    )
    machine = replayed("queue", log_of("queue", *first)).machine.inner
    store = machine.store
    return log_of(
        "queue",
        *first,
        commands.Configure("a", max_deliveries=3, if_version=settings_version(store.queues["a"])),
        commands.ConfigureGroup("a", "g", reset=True, if_version=settings_version(store.queues["a"], "g")),
        Unschedule("s", machine.features.schedules.get("s").version),
        *[commands.Enqueue(name, b"1") for name in ("letters", "a", "a")],
        commands.Dequeue("a", 2),
        commands.Reject(2, "1"),
        commands.Reject(3, "2"),
        StartSweep(commands.Purge.OP, ("letters", (READY,)), (1, 1, 0)),
        Move("letters", "", 0, 5, source="a", as_of=(4, 3, 2)),
        MoveOn((Step(1, 0, 1),)),
    )


def test_stored_entries_give_the_stored_state():
    machines = {}
    for group, (entries, chunks) in unpack(STORED.read_bytes()).items():
        log = replayed(group, entries)
        assert list(log.machine.snapshot()) == chunks
        machines[group] = log.restored().machine.inner

    store = machines["queue"].store
    assert [each["owner"] for each in machines["lock"].status("k")["holders"]] == ["later"]
    assert (machines["cache"].store.line("k").value, machines["cache"].store.line("k").tags) == (b"2", ("t",))
    assert [each.queue for _, each in store.messages.items()] == ["letters", "a", "letters"]
    assert (store.queues["a"].settings.max_deliveries, len(machines["queue"].features.schedules)) == (3, 0)


if __name__ == "__main__":
    logs = {
        "lock": log_of("lock", Acquire("k", "seen", False), Acquire("k", "later", False), ForceRelease("k", None, 1)),
        "cache": log_of("cache", Put("k", b"1", "node1", 5_000, tags=("t",)), EditLine("k", 2, "node1", b"2")),
        "queue": queue_log(),
    }
    stored = {group: [log, [*replayed(group, log).machine.snapshot()]] for group, log in logs.items()}
    STORED.write_bytes(pack(stored))
