"""Tests that stored entries and snapshots of log version 9 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.cache.replicated.commands import MOVED, Commit, SetClocks
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.versions import RaiseVersion
from tests.services.log import Log

STORED = Path(__file__).with_name("log_version_9.msgpack")
WALL_MS = 1_900_000_000_000
COMMANDS = (
    RaiseVersion(9),
    Commit((), (("old", b"1", 90_000, (), False), ("lock", b"1", 5_000, (), True)), "n1", wall_ms=WALL_MS),
    Commit((), (("to", b"1", 7, (), False), ("old", None, MOVED, (), False)), "n1", copied_expiries=(("to", "old"),)),
    Commit((), (("phantom", b"1", None, (), False),), "n1", missing=(("old", 2),)),
    SetClocks(60_000, (("n1", "boot", -5, WALL_MS),)),
)


def replayed(entries):
    log = Log("cache")
    for entry in entries:
        log.apply(entry)
    return log.machine


def test_stored_entries_and_snapshot_give_the_same_expiries():
    entries, chunks = unpack(STORED.read_bytes())
    restored = replayed([])
    restored.restore(chunks)

    for machine in (replayed(entries), restored):
        store = machine.inner
        lines = map(store.line, store.page("", "", 10))
        assert {line.key: (store.deadline_of(line), line.expiry_date_ms - WALL_MS) for line in lines} == {
            "lock": (6_000, 5_000),
            "to": (31_000, 90_000),
        }
        assert list(machine.snapshot()) == chunks


if __name__ == "__main__":
    encoded = [encode_command(command) for command in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed(encoded).snapshot())]))
