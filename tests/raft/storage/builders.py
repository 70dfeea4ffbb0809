"""Helpers that build entries and writes, and inspect the files of a data directory."""

from pathlib import Path

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, HardState, SnapshotMeta
from mufakat_server.raft.storage import Recovered, Storage, open_storage
from mufakat_server.raft.storage.files import Files
from tests.raft.storage.memory import MEMORY_DIRECTORY

SEGMENT_BYTES = 4096


def entry(index: int, term: int = 1, data: bytes | None = None, kind: EntryKind = EntryKind.COMMAND) -> Entry:
    """Returns an entry whose default data is `index@term`, so that mixed-up entries are detected."""
    return Entry(index, term, 1000 + index, kind, b"%d@%d" % (index, term) if data is None else data)


def entries(first: int, last: int, term: int = 1, size: int = 0) -> tuple[Entry, ...]:
    """Returns entries `first` to `last`. If `size` is given, each entry has that many bytes of data."""
    return tuple(
        entry(index, term, (b"%d@%d." % (index, term) * size)[:size] if size else None)
        for index in range(first, last + 1)
    )


def write_of(
    first: int = 1,
    last: int = 0,
    term: int = 1,
    *,
    size: int = 0,
    hard_state: HardState | None = None,
    snapshot: SnapshotMeta | None = None,
) -> Persist:
    return Persist(hard_state, entries(first, last, term, size), snapshot)


def meta(index: int, term: int = 1) -> SnapshotMeta:
    return SnapshotMeta(index, term, 1000 + index, Configuration(("node1", "node2", "node3"), ("node4",)))


def reopen(directory: Path) -> tuple[Storage, Recovered]:
    return open_storage(directory, segment_bytes=SEGMENT_BYTES)


def opened(files: Files) -> tuple[Storage, Recovered]:
    """Opens the storage on a simulated filesystem."""
    return open_storage(MEMORY_DIRECTORY, segment_bytes=SEGMENT_BYTES, files=files)


def take_snapshot(storage: Storage, place: SnapshotMeta, *chunks: bytes) -> None:
    storage.save_snapshot(place, chunks)
    storage.mark_snapshot(place)


def recover(directory: Path) -> Recovered:
    """Opens and closes the storage, and returns the recovered state."""
    storage, recovered = reopen(directory)
    storage.close(seal=False)
    return recovered


def crash(storage: Storage) -> None:
    """Closes the storage as SIGKILL would: no seal and no flush, but the lock is released."""
    storage.close(seal=False)


def segments(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.wal"))


def indexes(recovered: Recovered) -> list[int]:
    return [item.index for item in recovered.entries]


def filled(directory: Path) -> None:
    """Writes a log with two snapshots, several segments and a replaced suffix."""
    storage, _ = reopen(directory)
    storage.write([write_of(1, 6, size=700, hard_state=HardState(1, "node1"))])
    take_snapshot(storage, meta(3), b"three")
    storage.write([write_of(6, 9, term=2, size=700, hard_state=HardState(2))])
    take_snapshot(storage, meta(7, 2), b"seven", b"more")
    storage.write([write_of(10, 10, term=2)])
    storage.close()
