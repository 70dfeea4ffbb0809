"""Opens the data directory of one group, with its log, snapshots and payloads, under an exclusive lock.

`open_storage` recovers the directory and returns a `Storage`. The disk thread (raft/storage/disk_queue.py) writes and
compacts the log. A second thread saves and receives snapshot files and payload files.
"""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from random import Random

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core.ready import Persist
from ..core.types import Index, SnapshotMeta
from ..payload_refs import Manifest
from .errors import DiskFull
from .files import REAL_FILES, Files, Lock
from .payloads import Payloads
from .reading import LOCK_NAME, Recovered, recovered_from
from .recovery import read_log
from .side_directories import check_recovered
from .snapshot_file import SnapshotReader
from .snapshots import Snapshots
from .wal import Wal

SEGMENT_BYTES_DEFAULT = 64 * 1024 * 1024


def open_storage(
    directory: Path,
    *,
    segment_bytes: int = SEGMENT_BYTES_DEFAULT,
    files: Files = REAL_FILES,
    random: Random = SYSTEM_RANDOM,
) -> tuple[Storage, Recovered]:
    """Locks and recovers a data directory, and creates it if needed. The returned state is durable.

    Args:
        random: generates the checksum seed of each log segment. It is used on the thread that writes the log.

    Raises:
        DataDirectoryInUse: another process has the directory open.
        RecoveryUnfinished: the directory is missing because `mufakat recover` was interrupted.
        CorruptLog, CorruptSnapshot: there is damage that a power loss cannot explain. Nothing was changed.
        UnknownFormat: a newer version wrote the data.
        DiskFull: there is no space for the first segment.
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
) -> tuple[Storage, Recovered]:
    log = read_log(files, directory)
    recovered = recovered_from(log, files, directory)
    wal = Wal(files, directory, log, segment_bytes=segment_bytes, random=random)
    snapshots = Snapshots(files, directory)
    try:
        snapshots.remove_unreferenced(log.snapshot)
        if recovered.damaged_snapshot:
            assert log.snapshot is not None and recovered.snapshot is not None
            wal.mark_snapshot(recovered.snapshot)
            snapshots.set_aside(log.snapshot)
        snapshots.measure()
        payloads = Payloads(files, directory)
    except BaseException:
        wal.close()
        raise
    return Storage(wal, snapshots, payloads, lock), recovered


class Storage:
    """The log, the snapshots and the payloads of one group on one node. Create it with `open_storage`."""

    def __init__(self, wal: Wal, snapshots: Snapshots, payloads: Payloads, lock: Lock) -> None:
        self._wal = wal
        self._snapshots = snapshots
        self._lock = lock
        # For the disk thread.
        self.compact = wal.compact
        self.seal = wal.seal
        # For the snapshot thread.
        self.received_bytes = snapshots.received_bytes
        self.finish_snapshot = snapshots.finish
        self.manifest_of = snapshots.manifest
        #: The payloads that a snapshot lists must be added here before its marker is written.
        self.payloads = payloads

    # Methods for the disk thread

    def write(self, batch: Sequence[Persist]) -> int:
        """Makes the batch durable with one sync, and returns the number of bytes written.

        Each `Persist` is written in this order: hard state (term and vote), snapshot marker, entries. If it names
        a snapshot, `finish_snapshot` must already have stored that snapshot's file.

        Raises:
            DiskFull: nothing was written, and the batch may be retried.
            OSError: the storage must not be used any more.
        """
        for persist in batch:
            if persist.snapshot is not None:
                position = (persist.snapshot.index, persist.snapshot.term)
                assert position in self._snapshots.metas(), f"snapshot {position} was never received"
        written = self._wal.write(batch)
        for persist in batch:
            if persist.snapshot is not None:
                self._snapshots.prune(persist.snapshot)
                self._wal.compact(persist.snapshot.index)
        return written

    def mark_snapshot(self, meta: SnapshotMeta) -> None:
        """Makes a saved snapshot the starting point for recovery, and deletes old snapshot files. Does nothing if a
        newer snapshot, for example from the leader, is already in effect. Raises like `write`."""
        newest = self._wal.snapshot
        if newest is not None and meta.index <= newest.index:
            return
        if (meta.index, meta.term) not in self._snapshots.metas():
            raise DiskFull("the log needed the space of the snapshot")
        self._wal.mark_snapshot(meta)
        self._snapshots.prune(meta)

    def remove_spare_snapshots(self, saved: SnapshotMeta | None) -> None:
        """Frees the space of the snapshot that is only a fallback, and of `saved` if it has no marker yet. That
        marker must follow the log's pending writes, so both would otherwise wait for each other."""
        newest = self._wal.snapshot
        self._snapshots.remove_before(newest)
        if saved is not None and (newest is None or saved.index > newest.index):
            self._snapshots.discard(saved)

    def close(self, *, seal: bool = True) -> None:
        """Closes all files and releases the lock. After a disk error, pass `seal=False`: nothing is then written."""
        try:
            self._wal.close(seal=seal)
        finally:
            self._snapshots.close()
            self._lock.close()

    # Methods for the snapshot thread. Recovery uses a snapshot file only if a record in the log (a *marker*) names
    # it. So a saved snapshot must then be passed to `mark_snapshot`, and a received snapshot to `write`.

    def claim_payloads(self, meta: SnapshotMeta) -> None:
        """Deletes payload files that may be left from another group. Call it before a snapshot relies on a file."""
        if self._wal.snapshot is None:
            self.payloads.claim(meta.configuration.group_id)

    def save_snapshot(self, meta: SnapshotMeta, chunks: Iterable[bytes], manifest: Manifest = ()) -> None:
        self._snapshots.save(meta, chunks, manifest, self._wal.snapshot)

    def receive_snapshot(self, snapshot_id: str, offset: int, data: bytes, checksum: int) -> int:
        return self._snapshots.receive(snapshot_id, offset, data, checksum, self._wal.snapshot)

    def reusable_bytes(self) -> int:
        """Returns the space that the first chunk of a leader's snapshot frees."""
        return self._snapshots.reusable_bytes(self._wal.snapshot)

    def discard_snapshots_after(self, index: Index) -> None:
        for meta in self.snapshots_after(index):
            self._snapshots.discard(meta)

    # Methods for any thread

    def snapshots_after(self, index: Index) -> list[SnapshotMeta]:
        """Returns the snapshots that are newer than `index`, and than the last marker. It does no I/O."""
        marked = self._wal.snapshot
        last = index if marked is None else max(index, marked.index)
        return [SnapshotMeta(*position) for position in self._snapshots.sizes.copy() if position[0] > last]

    def load_snapshot(self) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
        """Returns the metadata and the chunks of the latest snapshot, or None if there is no snapshot. The iterator
        raises `CorruptSnapshot` if the file was damaged after startup."""
        meta = self._wal.snapshot
        return None if meta is None else (meta, self._snapshots.load(meta))

    def snapshot_sizes(self) -> tuple[int, int]:
        """Returns the size of the newest snapshot, and the total size of the others. It does no I/O."""
        meta, sizes = self._wal.snapshot, self._snapshots.sizes.copy()
        newest = 0 if meta is None else sizes.pop((meta.index, meta.term), 0)
        return newest, sum(sizes.values())

    def open_snapshot(self) -> SnapshotReader | None:
        """Verifies the latest snapshot and opens it for sending. Returns None if there is none.

        Raises CorruptSnapshot if the file is damaged.
        """
        meta = self._wal.snapshot
        return None if meta is None else self._snapshots.open_reader(meta)

    def limit_segments(self, bytes_max: int) -> None:
        """Makes the segments smaller than configured, so that a short log frees its space. Any thread may call it."""
        self._wal.limit_segments(bytes_max)

    @property
    def log_bytes(self) -> int:
        """Bytes of all records in the log."""
        return self._wal.log_bytes

    @property
    def bytes_since_snapshot(self) -> int:
        """Bytes written to the log since the latest snapshot. Used to decide when to take the next snapshot."""
        return self._wal.entry_bytes
