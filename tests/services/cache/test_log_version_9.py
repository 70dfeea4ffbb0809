"""Tests that stored entries and snapshots of log version 9 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import (
    BOOKKEEPING,
    KEEP_VALUE,
    MOVED,
    BeginLarge,
    ConditionalWrite,
    DecideLarge,
    Put,
    SetClocks,
    SetEviction,
    StagePart,
)
from mufakat_server.services.cache.replicated.eviction_policies import (
    CLAIMED,
    EXPIRING,
    LOCK,
    PERMANENT,
    PINNED,
    PLAIN,
)
from mufakat_server.services.cache.replicated.uploads import in_pieces
from tests.services.log import Log

STORED = Path(__file__).with_name("log_version_9.msgpack")
WALL_MS = 1_900_000_000_000
PIECE, JOINED = in_pieces("upload", Put("joined", b"1", "n1"))
COMMANDS = (
    RaiseVersion(9),
    ConditionalWrite((), (("old", b"1", 90_000, (), False), ("lock", b"1", 5_000, (), True)), "n1", wall_ms=WALL_MS),
    ConditionalWrite(
        (), (("to", b"1", 7, (), False), ("old", None, MOVED, (), False)), "n1", copied_expiries=(("to", "old"),)
    ),
    ConditionalWrite((), (("phantom", b"1", None, (), False),), "n1", missing=(("old", 1),)),
    SetClocks(60_000, (("n1", "boot", -5, WALL_MS),)),
    SetEviction("volatile-lru", is_initial=True),
    ConditionalWrite(
        (), (("nx", b"1", None, (), False),), "n1", wall_ms=WALL_MS, replies=b"replies", purpose=BOOKKEEPING,
        claimed=("nx",),
    ),
    PIECE,
    BeginLarge("n1"),
    StagePart(
        (("to", 3),), (("data", b"1", None, ("tag",), False), ("list", KEEP_VALUE, None, (), False)),
        (("list", "list", None, [(0, 0, [b""], [b"job"])]),), ((0, b"channel", b"text"),), WALL_MS, replies=b"more",
    ),
)  # fmt: skip
#: The entries that follow the snapshot.
LATER = (DecideLarge(1, BOOKKEEPING), JOINED)


def replayed(entries):
    log = Log("cache")
    for entry in entries:
        log.apply(entry)
    return log


def test_stored_entries_and_snapshot_give_the_same_lines():
    entries, chunks, later = unpack(STORED.read_bytes())
    restored = replayed(entries)
    restored.machine.restore(chunks)

    for log in (replayed(entries), restored):
        assert list(log.machine.snapshot()) == chunks
        for entry in later:
            log.apply(entry)
        store = log.machine.inner.store
        lines = map(store.line, store.page("", "", 10))
        assert store.policy.name == "volatile-lru"
        assert {line.key: (line.category, store.deadline_of(line), line.expiry_date_ms) for line in lines} == {
            "lock": (LOCK, 6_000, WALL_MS + 5_000),
            "to": (EXPIRING, 31_000, WALL_MS + 90_000),
            "nx": (CLAIMED, None, None),
            "data": (PERMANENT, None, None),
            "list": (PINNED, None, None),
            "joined": (PLAIN, None, None),
        }


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, list(replayed(encoded).machine.snapshot()), [*map(encode_command, LATER)]]))
