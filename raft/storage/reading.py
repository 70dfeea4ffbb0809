"""What a data directory holds, read as a node does on its start: this changes not one byte of it.

The rule: a reader that is not the directory's node shares its lock, so that no node writes meanwhile. If there is no
lock (a copy, a folder that was never opened) or we cannot take it (a folder that is not ours), we read without it. A
node that then starts on the directory makes the reading fail or end early, and does not change what was read.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from mufakat_server.raft.core.types import Entry, HardState, Index, SnapshotMeta, Term
from mufakat_server.raft.storage.errors import CorruptLog, CorruptSnapshot
from mufakat_server.raft.storage.files import REAL_FILES, Files, Lock
from mufakat_server.raft.storage.recovery import LogContents, read_log
from mufakat_server.raft.storage.snapshots import Snapshots

LOCK_NAME = "LOCK"
#: What the system says if we cannot take a lock although nobody holds it: no right to the file, or no locks on this
#: filesystem.
_NO_LOCK_ERRNOS = frozenset({errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS})


@dataclass(frozen=True, slots=True)
class Recovered:
    """What a data directory held when it was read."""

    directory: Path
    files: Files
    hard_state: HardState
    #: From which the state starts; None if the log begins at index 1.
    snapshot: SnapshotMeta | None
    #: All entries after the snapshot, contiguous.
    entries: list[Entry]
    #: Bytes of a torn last write, which a start cuts off.
    cut_bytes: int
    #: The directory held nothing: a new node, or one whose disk was wiped.
    fresh: bool
    #: Name of a damaged snapshot that an older one and more of the log replace; else empty.
    damaged_snapshot: str

    @property
    def last_index(self) -> Index:
        return self.entries[-1].index if self.entries else self.snapshot.index if self.snapshot else 0

    @property
    def last_term(self) -> Term:
        return self.entries[-1].term if self.entries else self.snapshot.term if self.snapshot else 0

    def chunks(self) -> Iterator[bytes]:
        """The chunks of the snapshot, as they were saved. Raises as `Snapshots.load`."""
        assert self.snapshot is not None
        return Snapshots(self.files, self.directory).load(self.snapshot)


def recovered_from(log: LogContents, files: Files, directory: Path) -> Recovered:
    """What a log and the snapshots beside it say together. Raises as `read_directory`."""
    snapshot, damaged = _choose_snapshot(Snapshots(files, directory), log, directory)
    covered = snapshot.index if snapshot is not None else 0
    entries = log.entries[max(0, covered - log.base_index) :]
    fresh = not log.segments
    return Recovered(directory, files, log.hard_state, snapshot, entries, log.cut_bytes, fresh, damaged)


def _choose_snapshot(snapshots: Snapshots, log: LogContents, directory: Path) -> tuple[SnapshotMeta | None, str]:
    """The snapshot to start from: the newest that the log names, or an older one if the log has all entries after
    that; in the second case also the name of the damaged one."""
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
        if index < newest.index:
            return meta, snapshots.path(newest).name
    raise damage or CorruptSnapshot(str(snapshots.path(newest)), 0, "the file is missing")


def read_directory(directory: Path, *, files: Files = REAL_FILES) -> Recovered:
    """Read the log and choose the snapshot. Hold the lock, or share it, meanwhile.

    Raises:
        CorruptLog, CorruptSnapshot: damage that no power loss explains.
        UnknownFormat: a newer version wrote it.
    """
    return recovered_from(read_log(files, directory), files, directory)


@contextmanager
def reading(directory: Path) -> Iterator[Recovered]:
    """Share the directory's lock and read it. Raises as `shared` and `read_directory`."""
    with shared(directory / LOCK_NAME):
        yield read_directory(directory)


@contextmanager
def shared(path: Path) -> Iterator[None]:
    """As far as possible, let nobody open the directory of this lock file meanwhile.

    Raises:
        DataDirectoryInUse: somebody has it open.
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
