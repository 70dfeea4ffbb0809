"""Tests that stored entries and snapshots of log version 20 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_20.msgpack")

COMMANDS = (
    RaiseVersion(19),
    Acquire("pool", "old", False, slots=2),
    Acquire("pool", "rejected before", False, slots=3),
    Acquire("pool", "new", False, None, 60_000, "1", slots=3),
    Acquire("pool", "late", False, None, 60_000, "2", slots=3),
    RaiseVersion(20),
    Acquire("pool", "rejected after", False, slots=3),
    Acquire("pool", "old", False, slots=3),
    Acquire("pool", "late", False, None, 60_000, "3", slots=4),
)


def owners(log):
    status = log.machine.inner.status("pool")
    return [[(row["owner"], row["slots"]) for row in status[part]] for part in ("holders", "waiters")]


def test_the_lowest_value_of_slots_applies_from_the_raise_on():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("lock", entries)
    assert list(log.machine.snapshot()) == chunks
    log = log.restored()
    before = owners(log)

    log(Release("pool", "old"))

    assert owners(replayed("lock", entries[:5])) == [[("old", 2)], [("new", 3), ("late", 3)]]
    assert before == [[("old", 2), ("new", 3)], [("late", 3)]]
    assert owners(log) == [[("new", 3), ("late", 3)], []]


if __name__ == "__main__":
    # With idempotency keys, the snapshot also contains the results.
    entries = [
        encode_command(command, idempotency_key=str(number), fingerprint=fingerprint(command))
        for number, command in enumerate(COMMANDS)
    ]
    STORED.write_bytes(pack([entries, [*replayed("lock", entries).machine.snapshot()]]))
