"""Saves, receives and deletes the snapshot files of one data directory. The latest two are kept.

The older one is deleted just before the next one is written, which takes its space at once. So a snapshot of an
unchanged size needs no free space, and another node on the same disk cannot take that space.

A file is written under a temporary name, synced and renamed, and then the directory is synced. So a `.snapshot`
file is always complete, unless the disk damaged it later. A snapshot takes effect only when a record in the
write-ahead log refers to it. A newer snapshot without such a record is deleted when the directory is opened.

A leader sends a snapshot as the raw bytes of its file. The follower stores them in a `.part` file named after the
snapshot's id. So an interrupted transfer can resume, even after a restart, and chunks of two snapshots never mix.
"""

import errno
import re
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from zlib import crc32

from ..core.types import Index, SnapshotMeta, Term
from ..payload_refs import Manifest
from .atomic_file import publish_file, write_atomically
from .errors import CorruptSnapshot, DiskFull, RejectedChunk
from .files import DISK_FULL_ERRNOS, File, Files
from .segment import TEMPORARY_SUFFIX
from .snapshot_file import (
    SnapshotInfo,
    SnapshotReader,
    inspect,
    intact_bytes,
    read_chunks,
    read_manifest,
    write_snapshot,
)

SNAPSHOT_SUFFIX = ".snapshot"
#: Suffix of a partially received snapshot.
PART_SUFFIX = ".part"
#: Suffix of a damaged snapshot. The node uses an older snapshot instead, and keeps this file only for inspection.
DAMAGED_SUFFIX = ".damaged"

#: The latest snapshot is kept, plus one older snapshot as a fallback.
SNAPSHOTS_KEPT = 2

_NAME = re.compile(r"(\d{20})-(\d{20})\.snapshot")
_ID = re.compile(r"[0-9a-f]{1,16}-[0-9a-f]{1,16}-[0-9a-f]{1,16}-[0-9a-f]{8}")

Position = tuple[Index, Term]


def snapshot_name(meta: SnapshotMeta) -> str:
    return f"{meta.index:020d}-{meta.term:020d}{SNAPSHOT_SUFFIX}"


def _size_of(snapshot_id: str) -> int:
    """Returns the file size that is encoded in a snapshot id."""
    return int(snapshot_id.split("-")[2], 16)


def _try_to_preallocate(file: File, size: int) -> None:
    try:
        file.preallocate(size)
    except OSError as error:
        if error.errno not in DISK_FULL_ERRNOS:
            raise


@dataclass(slots=True)
class _Part:
    id: str
    path: Path
    file: File
    size: int = 0


class Snapshots:
    """The snapshot files of one data directory. Only one thread at a time may save or receive. `prune` and
    `open_reader` may run concurrently with that thread."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._directory = directory
        #: The transfer in progress, if any.
        self._part: _Part | None = None
        #: The size of each snapshot, also of one that is being saved. Other threads read it.
        self.sizes: dict[Position, int] = {}

    def metas(self) -> list[Position]:
        """Returns the index and term of every complete snapshot, in ascending order."""
        matches = map(_NAME.fullmatch, self._files.names(self._directory))
        return sorted((int(match[1]), int(match[2])) for match in matches if match)

    def path(self, meta: SnapshotMeta) -> Path:
        return self._directory / snapshot_name(meta)

    def save(
        self, meta: SnapshotMeta, chunks: Iterable[bytes], manifest: Manifest = (), newest: SnapshotMeta | None = None
    ) -> None:
        """Writes a snapshot durably, in place of those before `newest`. It takes effect only when a log record
        references it.

        Raises:
            DiskFull: there is no space. No file is left behind.
            OSError: the disk has failed and must not be used any more.
        """
        position = meta.index, meta.term

        def write(file: File) -> None:
            if freed:
                # Another process may have been faster. The new snapshot may still fit, if it is smaller.
                _try_to_preallocate(file, freed)
            size = self.sizes[position] = write_snapshot(file, meta, chunks, manifest)
            if size < freed:
                file.truncate(size)

        self._remove_parts(up_to=meta.index)
        freed = self.sizes[position] = self.remove_before(newest)
        try:
            write_atomically(self._files, self.path(meta), write)
        except BaseException:
            self.sizes.pop(position, None)
            raise

    def load(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yields the chunks of a snapshot. Raises like `read_chunks`, possibly after some chunks."""
        path = self.path(meta)
        with closing(self._files.open_readonly(path)) as file:
            yield from read_chunks(file, path)

    def manifest(self, meta: SnapshotMeta) -> Manifest:
        """Returns the list of the payloads that a snapshot needs. Raises like `read_manifest`."""
        path = self.path(meta)
        with closing(self._files.open_readonly(path)) as file:
            return read_manifest(file, path)

    def size(self, meta: SnapshotMeta) -> int:
        with closing(self._files.open_readonly(self.path(meta))) as file:
            return file.size()

    def inspect(self, meta: SnapshotMeta) -> SnapshotInfo:
        """Verifies the snapshot with the index and term of `meta`, and returns its metadata."""
        return inspect(self._files, self.path(meta))

    def open_reader(self, meta: SnapshotMeta) -> SnapshotReader:
        """Opens a snapshot for sending. Verifies it first, and raises CorruptSnapshot if it is damaged."""
        info = self.inspect(meta)
        return SnapshotReader(self._files.open_readonly(info.path), info)

    def prune(self, newest: SnapshotMeta) -> None:
        """Deletes old snapshots. Keeps `newest`, which the log references, and the snapshot before it."""
        named = [meta for meta in self.metas() if meta <= (newest.index, newest.term)]
        for position in named[:-SNAPSHOTS_KEPT]:
            self._remove(position)

    def reusable_bytes(self, newest: SnapshotMeta | None) -> int:
        """Returns the space that a new transfer takes over from older snapshots and from earlier transfers."""
        total = sum([self.sizes.get(position, 0) for position in self._before(newest)])
        for name in self._files.names(self._directory):
            if name.endswith(PART_SUFFIX):
                with closing(self._files.open_readonly(self._directory / name)) as file:
                    total += file.size()
        return total

    def _before(self, newest: SnapshotMeta | None) -> list[Position]:
        return [] if newest is None else [each for each in sorted(self.sizes) if each < (newest.index, newest.term)]

    def remove_before(self, newest: SnapshotMeta | None) -> int:
        return sum(map(self._remove, self._before(newest)))

    def _remove(self, position: Position) -> int:
        """Deletes a snapshot, and returns its size. The other thread may have deleted it already."""
        with suppress(FileNotFoundError):
            self._files.remove(self.path(SnapshotMeta(*position)))
        return self.sizes.pop(position, 0)

    def measure(self) -> None:
        """Fills `sizes`. Call this once, after the recovery."""
        self.sizes = {position: self.size(SnapshotMeta(*position)) for position in self.metas()}

    def remove_unreferenced(self, newest: SnapshotMeta | None) -> None:
        """Deletes the leftovers of a crash: temporary files, and snapshots newer than the one in the log."""
        limit = (newest.index, newest.term) if newest is not None else (0, 0)
        for name in self._files.names(self._directory):
            match = _NAME.fullmatch(name)
            unnamed = match is not None and (int(match[1]), int(match[2])) > limit
            if unnamed or name.endswith(TEMPORARY_SUFFIX):
                self._files.remove(self._directory / name)

    def set_aside(self, meta: SnapshotMeta) -> None:
        """Renames a damaged snapshot so that it is never loaded again."""
        path = self.path(meta)
        with suppress(FileNotFoundError):
            self._files.rename(path, path.with_name(path.name + DAMAGED_SUFFIX))
        self._files.sync_directory(self._directory)

    # Receiving a snapshot from the leader

    def received_bytes(self, snapshot_id: str) -> int:
        """Returns the offset at which a transfer of this snapshot resumes, or 0 if no part of it is stored."""
        if self._part is not None and self._part.id == snapshot_id:
            return self._part.size
        path = self._part_path(snapshot_id)
        if path.name not in self._files.names(self._directory):
            return 0
        # Resume a transfer from before a restart. Keep only the intact records.
        self.close()
        file = self._files.open(path)
        self._part = _Part(snapshot_id, path, file, intact_bytes(file, path))
        file.truncate(self._part.size)
        return self._part.size

    def receive(
        self, snapshot_id: str, offset: int, data: bytes, checksum: int, newest: SnapshotMeta | None = None
    ) -> int:
        """Stores the next bytes of a leader's snapshot file, and returns the offset of the next chunk.

        A chunk at offset 0 starts the transfer. It aborts any other transfer, and deletes the snapshots before
        `newest`. `checksum` is the CRC-32 of `data`.

        Raises:
            RejectedChunk: the chunk has the wrong offset or was damaged in transit.
            DiskFull: the chunk was not stored and may be sent again.
            OSError: the disk has failed and must not be used any more.
        """
        expected = self.received_bytes(snapshot_id)  # also validates the id
        if crc32(data) != checksum:
            raise RejectedChunk("the chunk has a wrong checksum", expected_offset=expected)
        if offset != expected:
            raise RejectedChunk(f"expected offset {expected}, got {offset}", expected_offset=expected)
        if offset + len(data) > _size_of(snapshot_id):
            raise RejectedChunk("the data is longer than the size in the snapshot id", expected_offset=offset)
        try:
            if offset == 0:
                self.remove_before(newest)
                self._begin(snapshot_id)
            assert self._part is not None
            self._part.file.write(offset, data)
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS:
                raise DiskFull(str(error)) from error
            raise
        self._part.size = offset + len(data)
        return self._part.size

    def finish(self, snapshot_id: str) -> SnapshotMeta:
        """Verifies the received file and renames it durably. The snapshot takes effect when the log refers to it.

        Raises:
            RejectedChunk: the data is incomplete, or it failed verification and was deleted.
            DiskFull: the final sync found the disk full. The data was deleted.
            OSError: the disk has failed and must not be used any more.
        """
        part = self._part
        if part is None or part.id != snapshot_id:
            expected = self.received_bytes(snapshot_id)
            raise RejectedChunk("no such transfer is in progress", expected_offset=expected)
        if part.size < _size_of(snapshot_id):
            raise RejectedChunk("the snapshot is incomplete", expected_offset=part.size)
        try:
            part.file.sync()
        except OSError as error:
            # The kernel may keep the unwritten pages as clean. A resumed transfer would take them for durable.
            self._drop_part()
            if error.errno not in DISK_FULL_ERRNOS:
                raise
            raise DiskFull(str(error)) from error
        try:
            info = inspect(self._files, part.path)
            if info.id != snapshot_id:
                raise CorruptSnapshot(str(part.path), 0, f"the snapshot id is {info.id}, not {snapshot_id}")
        except CorruptSnapshot as error:
            self._drop_part()
            raise RejectedChunk(str(error), expected_offset=0) from None
        self.close()
        publish_file(self._files, part.path, self.path(info.meta))
        self.sizes[info.meta.index, info.meta.term] = info.size
        return info.meta

    def discard(self, meta: SnapshotMeta) -> None:
        """Deletes a snapshot that the log does not refer to."""
        self._remove((meta.index, meta.term))

    def close(self) -> None:
        if self._part is not None:
            self._part.file.close()
            self._part = None

    def _part_path(self, snapshot_id: str) -> Path:
        if not _ID.fullmatch(snapshot_id):
            raise RejectedChunk("invalid snapshot id", expected_offset=0)
        return self._directory / (snapshot_id + PART_SUFFIX)

    def _remove_parts(self, up_to: float = inf) -> None:
        """Deletes the partial snapshots up to an index, also those from before a restart."""
        for name in self._files.names(self._directory):
            if name.endswith(PART_SUFFIX) and (not _ID.match(name) or int(name.partition("-")[0], 16) <= up_to):
                if self._part is not None and self._part.path.name == name:
                    self.close()
                self._files.remove(self._directory / name)

    def _begin(self, snapshot_id: str) -> None:
        self._remove_parts()
        path = self._part_path(snapshot_id)
        file = self._files.create(path)
        try:
            # Reserve the whole size first. A snapshot that does not fit must not take the space that the log needs.
            file.preallocate(_size_of(snapshot_id))
        except (OSError, OverflowError) as error:
            file.close()
            if isinstance(error, OSError) and error.errno not in (*DISK_FULL_ERRNOS, errno.EFBIG):
                raise
            self._files.remove(path)
            if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
                raise
            raise RejectedChunk("invalid snapshot size", expected_offset=0) from None
        self._part = _Part(snapshot_id, path, file)

    def _drop_part(self) -> None:
        part = self._part
        self.close()
        if part is not None:
            self._files.remove(part.path)
