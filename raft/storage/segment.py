"""Appends bytes to the last segment file of the write-ahead log.

The writer tracks the end of the data, the durable offset and the preallocated space. It does not interpret records.
The space after the end always reads as zeroes, which is how recovery finds the end of the log.
"""

from contextlib import closing
from pathlib import Path

from .errors import DiskFull
from .files import DISK_FULL_ERRNOS, ZEROED_BYTES_MAX, File, Files
from .record import FILE_BYTES_MAX, RecordType, encode_record

#: Space is preallocated in steps of this size, so that most syncs write no metadata.
PREALLOCATE_BYTES = ZEROED_BYTES_MAX
#: Suffix of incomplete files. Recovery deletes them.
TEMPORARY_SUFFIX = ".tmp"


class SegmentWriter:
    """An open segment file. Do not use the writer after any of its methods has raised `OSError`."""

    def __init__(self, file: File, *, seed: int, end: int, ahead_bytes: int) -> None:
        """The file must be durable up to `end` and contain only zeroes after it."""
        self._file = file
        self._ahead_bytes = min(PREALLOCATE_BYTES, ahead_bytes)
        #: Size of the file, including the preallocated space.
        self._allocated = max(end, file.size())
        #: Checksum seed of this file.
        self.seed = seed
        #: Offset of the next record.
        self.end = end
        #: Everything before this offset is durable.
        self.durable = end

    @classmethod
    def create(cls, files: Files, path: Path, start: bytes, *, seed: int, ahead_bytes: int) -> SegmentWriter:
        """Atomically creates a segment that durably contains `start`. After a power loss it is complete or absent.

        Raises DiskFull if there is no space. No file is left behind in that case.
        """
        temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
        file = None
        try:
            file = files.create(temporary)
            file.preallocate(len(start))
            file.write(0, start)
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS:
                raise
            if file is not None:
                file.close()
                files.remove(temporary)
            raise DiskFull(str(error)) from error
        with closing(file):
            file.sync()
        files.rename(temporary, path)
        files.sync_directory(path.parent)
        return cls(files.open(path), seed=seed, end=len(start), ahead_bytes=ahead_bytes)

    def record(self, type: RecordType, body: bytes, offset: int | None = None) -> bytes:
        """Encodes a record for `offset`, which defaults to the end of the segment."""
        at = self.end if offset is None else offset
        return encode_record(type, body, offset=at, durable=self.durable, seed=self.seed)

    def append(self, data: bytes) -> None:
        """Appends `data` without syncing. After DiskFull, no part of `data` is in the file."""
        end = self.end + len(data)
        assert end <= FILE_BYTES_MAX, f"a batch of {len(data)} bytes"
        if end > self._allocated:
            self._reserve(end)
        try:
            self._file.write(self.end, data)
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS:
                raise
            # Remove the partial write. If the next write were shorter, records of this failed write would remain
            # behind it, and recovery would find valid records after the end of the log.
            self._file.truncate(self.end)
            self._allocated = self.end
            raise DiskFull(str(error)) from error
        self.end = end

    def sync(self) -> None:
        """Makes all appended data durable.

        After an OSError the content of the disk is unknown. Do not retry: the kernel may have dropped the unwritten
        pages, and a second sync would then report success.
        """
        self._file.sync()
        self.durable = self.end

    def trim(self) -> None:
        """Frees the unused preallocated space and syncs the file."""
        self._file.truncate(self.end)
        self._allocated = self.end
        self.sync()

    def close(self) -> None:
        self._file.close()

    def _reserve(self, end: int) -> None:
        """Preallocates space up to `end`, and beyond it if the disk has enough space."""
        ahead = self._ahead_bytes
        for size in (end - end % ahead + ahead, end):
            try:
                self._file.preallocate(size)
            except OSError as error:
                if error.errno not in DISK_FULL_ERRNOS:
                    raise
                if size == end:
                    raise DiskFull(str(error)) from error
            else:
                self._allocated = max(self._allocated, size)
                return
