"""A data directory: the log and the snapshots of one group on one node, under an exclusive lock.

`open_storage` recovers; the disk queue drives `Storage`. One thread (raft/disk.py) writes, marks and compacts; one
other thread saves and receives snapshot files.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random

from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.storage.files import REAL_FILES, Files, Lock
from mufakat_server.raft.storage.reading import LOCK_NAME, Recovered, recovered_from
from mufakat_server.raft.storage.recovery import read_log
from mufakat_server.raft.storage.side_directories import check_recovered
from mufakat_server.raft.storage.snapshot_file import SnapshotReader
from mufakat_server.raft.storage.snapshots import Snapshots
from mufakat_server.raft.storage.wal import Wal

SEGMENT_BYTES_DEFAULT = 64 * 1024 * 1024


def open_storage(
    directory: Path,
    *,
    segment_bytes: int = SEGMENT_BYTES_DEFAULT,
    files: Files = REAL_FILES,
    random: Random = SYSTEM_RANDOM,
) -> tuple["Storage", Recovered]:
    """Lock and recover a data directory; create it if there is none. What is returned is durable.

    Args:
        random: of it the seeds of the log's segments are made; used on whichever thread writes.

    Raises:
        DataDirectoryInUse: another process has it open.
        RecoveryUnfinished: it is not in its place, because a recovery was interrupted.
        CorruptLog, CorruptSnapshot: damage that no power loss explains. Nothing was changed.
        UnknownFormat: a newer version wrote it.
        DiskFull: no room for the first segment.
    """
    check_recovered(directory, files=files)
    files.make_directory(directory)
    lock = files.lock(directory / LOCK_NAME)
    try:
        return _recover(files, directory, segment_bytes, lock, random)
    except BaseException:
        lock.close()
        raise


def _recover(
    files: Files, directory: Path, segment_bytes: int, lock: Lock, random: Random
) -> tuple["Storage", Recovered]:
    log = read_log(files, directory)
    recovered = recovered_from(log, files, directory)
    wal = Wal(files, directory, log, segment_bytes=segment_bytes, random=random)
    snapshots = Snapshots(files, directory)
    try:
        snapshots.remove_unnamed(log.snapshot)
        if recovered.damaged_snapshot:
            assert log.snapshot is not None and recovered.snapshot is not None
            wal.mark_snapshot(recovered.snapshot)
            snapshots.set_aside(log.snapshot)
    except BaseException:
        wal.close()
        raise
    return Storage(wal, snapshots, lock), recovered


class Storage:
    """The log and the snapshots of one group on one node."""

    def __init__(self, wal: Wal, snapshots: Snapshots, lock: Lock) -> None:
        """Use `open_storage`."""
        self._wal = wal
        self._snapshots = snapshots
        self._lock = lock
        # For the disk thread.
        self.compact = wal.compact
        self.seal = wal.seal
        # For the snapshot thread. What is saved or finished counts only after `mark_snapshot` or a `Persist` with its
        # meta.
        self.save_snapshot = snapshots.save
        self.received_bytes = snapshots.received_bytes
        self.receive_snapshot = snapshots.receive
        self.finish_snapshot = snapshots.finish

    # -- for the disk thread -------------------------------------------------------------------------------------

    def write(self, batch: Sequence[Persist]) -> int:
        """Make the batch durable with one sync. Of each write, the hard state comes first, then the snapshot that
        replaces the log, then the entries. A snapshot must have been received (`finish_snapshot`) before. Returns the
        bytes written; 0 means that there was nothing to do.

        Raises:
            DiskFull: nothing of it was written; the same batch may be tried again.
            OSError: the storage must not be used any more.
        """
        for persist in batch:
            if persist.snapshot is not None:
                place = (persist.snapshot.index, persist.snapshot.term)
                assert place in self._snapshots.metas(), f"snapshot {place} was never received"
        written = self._wal.write(batch)
        for persist in batch:
            if persist.snapshot is not None:
                self._snapshots.prune(persist.snapshot)
                self._wal.compact(persist.snapshot.index)
        return written

    def mark_snapshot(self, meta: SnapshotMeta) -> None:
        """From now on recovery starts from this snapshot, which was saved before; older files are removed. A snapshot
        that is older than the newest is ignored: a leader's may have overtaken it. Raises as `write`."""
        newest = self._wal.snapshot
        if newest is not None and meta.index <= newest.index:
            return
        self._wal.mark_snapshot(meta)
        self._snapshots.prune(meta)

    def close(self, *, seal: bool = True) -> None:
        """Close everything and release the directory. Without `seal` this writes nothing more: use that after an
        error, when nobody knows what the disk would do."""
        try:
            self._wal.close(seal=seal)
        finally:
            self._snapshots.close()
            self._lock.close()

    # -- for any thread ------------------------------------------------------------------------------------------

    def load_snapshot(self) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
        """The newest snapshot's meta and its chunks as they were saved; None if there is none. The iterator raises
        `CorruptSnapshot` if the file was damaged since it was opened."""
        meta = self._wal.snapshot
        return None if meta is None else (meta, self._snapshots.load(meta))

    @property
    def snapshot_bytes(self) -> int:
        """Size of the newest snapshot's file; 0 if there is none."""
        meta = self._wal.snapshot
        return 0 if meta is None else self._snapshots.size(meta)

    def open_snapshot(self) -> SnapshotReader | None:
        """The newest snapshot's file, checked, for sending; None if there is none.

        Raises:
            CorruptSnapshot: it is damaged.
        """
        meta = self._wal.snapshot
        return None if meta is None else self._snapshots.open_reader(meta)

    @property
    def log_bytes(self) -> int:
        """Bytes of all records in the log."""
        return self._wal.log_bytes

    @property
    def bytes_since_snapshot(self) -> int:
        """Bytes written to the log since the newest snapshot: when they are many, it is time for another one."""
        return self._wal.entry_bytes
