"""Reads a data directory in the same way as a starting node, but without changing it.

A tool that reads the directory takes a shared lock, so that no node writes concurrently. It reads without the lock
if the lock file is missing (as in a copy of the directory) or inaccessible. If a node starts during such a read,
the read can fail or end early, but the data that was already read stays valid.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..core.admission_state import may_name_one_group
from ..core.types import Entry, HardState, Index, SnapshotMeta, Term
from ..payload_refs import Manifest
from .errors import CorruptLog, CorruptSnapshot
from .files import REAL_FILES, Files, Lock
from .recovery import LogContents, read_log
from .snapshots import Snapshots

LOCK_NAME = "LOCK"
#: Errors that mean that locking is impossible: permission is denied, or the filesystem does not support locks.
_NO_LOCK_ERRNOS = frozenset({errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS})


@dataclass(frozen=True, slots=True)
class Recovered:
    """The state that was read from a data directory."""

    directory: Path
    files: Files
    hard_state: HardState
    #: The snapshot to restore first, or None if the log begins at index 1.
    snapshot: SnapshotMeta | None
    #: All entries after the snapshot, contiguous.
    entries: list[Entry]
    #: Size of a torn last write, which the node truncates at startup.
    cut_bytes: int
    #: True if the directory had no log: the node is new or its disk was wiped.
    fresh: bool
    #: File name of the latest snapshot if it is damaged and an older snapshot is used instead. Otherwise empty.
    damaged_snapshot: str

    @property
    def last_index(self) -> Index:
        return self.entries[-1].index if self.entries else self.snapshot.index if self.snapshot else 0

    @property
    def last_term(self) -> Term:
        return self.entries[-1].term if self.entries else self.snapshot.term if self.snapshot else 0

    def chunks(self) -> Iterator[bytes]:
        """Returns the chunks of the snapshot as they were saved. Raises like `Snapshots.load`."""
        assert self.snapshot is not None
        return Snapshots(self.files, self.directory).load(self.snapshot)

    def manifest(self) -> Manifest:
        """Returns the list of the payloads that the snapshot needs. Raises like `Snapshots.manifest`."""
        return () if self.snapshot is None else Snapshots(self.files, self.directory).manifest(self.snapshot)


def recovered_from(log: LogContents, files: Files, directory: Path) -> Recovered:
    """Combines the log with the snapshot that it depends on. Raises like `read_directory`."""
    snapshot, damaged = _choose_snapshot(Snapshots(files, directory), log, directory)
    covered = snapshot.index if snapshot is not None else 0
    entries = log.entries[max(0, covered - log.base_index) :]
    fresh = not log.segments
    return Recovered(directory, files, log.hard_state, snapshot, entries, log.cut_bytes, fresh, damaged)


def _choose_snapshot(snapshots: Snapshots, log: LogContents, directory: Path) -> tuple[SnapshotMeta | None, str]:
    """Returns `(snapshot, "")` for the latest snapshot that the log references. If that file is damaged, falls back
    to an older snapshot from which the log can be replayed, and returns `(older snapshot, damaged file name)`."""
    newest = log.snapshot
    if newest is None:
        if not log.segments and snapshots.metas():
            raise CorruptLog(str(directory), 0, "there are snapshots but no log")
        return None, ""
    damage: CorruptSnapshot | None = None
    for index, term in reversed(snapshots.metas()):
        if (index, term) > (newest.index, newest.term) or index < log.base_index:
            continue
        try:
            meta = snapshots.inspect(SnapshotMeta(index, term)).meta
        except CorruptSnapshot as error:
            damage = damage or error
            continue
        if meta == newest:
            return meta, ""
        # An interrupted transfer can have left a snapshot of another group.
        if index < newest.index and may_name_one_group(meta.configuration.group_id, newest.configuration.group_id):
            return meta, snapshots.path(newest).name
    raise damage or CorruptSnapshot(str(snapshots.path(newest)), 0, "the file is missing")


def read_directory(directory: Path, *, files: Files = REAL_FILES) -> Recovered:
    """Reads the log and chooses the snapshot. The caller should hold the exclusive or the shared lock.

    Raises:
        CorruptLog, CorruptSnapshot: there is damage that a power loss cannot explain.
        UnknownFormat: a newer version wrote the data.
    """
    return recovered_from(read_log(files, directory), files, directory)


@contextmanager
def reading(directory: Path) -> Iterator[Recovered]:
    """Reads the directory under a shared lock. Raises like `shared` and `read_directory`."""
    with shared(directory / LOCK_NAME):
        yield read_directory(directory)


@contextmanager
def shared(path: Path) -> Iterator[None]:
    """Holds a shared lock on the lock file `path` if possible, so that no node can open its directory.

    Raises DataDirectoryInUse if a node has the directory open.
    """
    lock: Lock | None = None
    try:
        lock = REAL_FILES.lock_shared(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        if error.errno not in _NO_LOCK_ERRNOS:
            raise
    try:
        yield
    finally:
        if lock is not None:
            lock.close()
