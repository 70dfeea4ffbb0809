"""Encodes and reads backup files. A backup holds one group's state at one log index, for a later restore.

    offset  content
    0       file header (magic "MUFAKBAK", format version, checksum seed), then one BACKUP record:
                the wall-clock time (u64, milliseconds) and four strings: group, node, software version, cluster id.
                A string is a u8 length and UTF-8 bytes. Releases of log version 0 did not write the cluster id.
    n       a complete snapshot file with its own header (`snapshot_file.py`), directly after the BACKUP record.
                It also contains the payloads that its manifest lists, in the same order.

Each record has a checksum that depends on its offset (`record.py`). The snapshot's END record proves that the file
is not truncated. Always verify the whole backup before using any part of it.
"""

import struct
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from zlib import crc32

from ..core.types import SnapshotMeta
from ..payload_refs import Manifest, Payload, bytes_of, listed_in_all
from .checking import Progress, no_progress
from .errors import CorruptSnapshot
from .files import REAL_FILES, File
from .record import (
    BACKUP_MAGIC,
    FILE_HEADER_BYTES,
    RECORD_BYTES_MIN,
    SNAPSHOT_MAGIC,
    Record,
    RecordType,
    SnapshotEnd,
    decode_file_header,
    encode_end,
    encode_file_header,
    encode_meta,
    encode_record,
    read_record,
)
from .snapshot_file import Page, SnapshotEncoder, read_snapshot

#: Maximum length of the payloads in one record, unless it has only one payload.
BACKUP_RECORD_BYTES = 1 << 20
#: Number of strings in the BACKUP record, without and with the cluster id.
_TEXTS_MIN, _TEXTS_MAX = 3, 4
#: Maximum size of the file header plus the BACKUP record.
_HEAD_BYTES_MAX = FILE_HEADER_BYTES + RECORD_BYTES_MIN + 8 + _TEXTS_MAX * 256
_END_RECORD_BYTES = RECORD_BYTES_MIN + len(encode_end(SnapshotEnd(0, 0, 0)))
_TAKEN = struct.Struct("<Q")


@dataclass(frozen=True, slots=True)
class BackupHead:
    """The content of the BACKUP record, which describes the origin of a backup."""

    #: Wall-clock time of the backup, in milliseconds since 1970.
    taken_ms: int
    group: str
    node: str
    #: The software version of the node that created the backup.
    version: str
    #: The cluster id. Empty if the node had none or the file has no such field.
    cluster: str = ""
    #: True if a release of log version 0 wrote the file. Such files have no cluster id field.
    is_version0: bool = False


@dataclass(frozen=True, slots=True)
class Backup:
    """Metadata of a backup file that was fully verified."""

    path: Path
    head: BackupHead
    meta: SnapshotMeta
    end: SnapshotEnd
    manifest: Manifest = field(repr=False)
    #: The position of the backup in the file, which may be an archive.
    span: range

    @property
    def size(self) -> int:
        """The bytes of the state, including its payloads."""
        return self.end.size + bytes_of(listed_in_all(self.manifest))

    @property
    def checksum(self) -> int:
        """A CRC-32 that covers the state machine's data and the snapshot's metadata, such as its index and term."""
        return crc32(encode_meta(self.meta), self.end.checksum)


class BackupEncoder(SnapshotEncoder):
    """A `SnapshotEncoder` that writes the backup's header before the snapshot."""

    def __init__(self, head: BackupHead, meta: SnapshotMeta, manifest: Manifest = ()) -> None:
        super().__init__(meta, manifest)
        self._head = head

    def begin(self) -> bytes:
        body = _encode_head(self._head)
        seed = crc32(body)
        head = encode_record(RecordType.BACKUP, body, offset=FILE_HEADER_BYTES, durable=0, seed=seed)
        header = encode_file_header(BACKUP_MAGIC, seed=seed, meta=self.meta, has_payloads=bool(self.manifest))
        return header + head + super().begin()


class BackupEnds:
    """Keeps both ends of a backup that passes through a stream, to detect that bytes are missing."""

    def __init__(self) -> None:
        self.size = 0
        self._first = self._last = b""

    def add(self, piece: bytes) -> None:
        self.size += len(piece)
        self._first += piece[: _HEAD_BYTES_MAX + FILE_HEADER_BYTES - len(self._first)]
        self._last = (self._last + piece[-_END_RECORD_BYTES:])[-_END_RECORD_BYTES:]

    def check(self, name: str) -> None:
        """Checks the headers and the END record, whose checksum covers its offset. Raises like `verify_backup`."""
        start = _head_record(self._first, name).end
        seed = decode_file_header(self._first[start:], SNAPSHOT_MAGIC, name)
        end = None if seed is None else read_record(self._last, 0, seed, base=self.size - len(self._last) - start)
        if end is None or end.type != RecordType.END:
            raise CorruptSnapshot(name, self.size, "the end of the backup is missing")


def verify_backup(path: Path, progress: Progress = no_progress, span: range | None = None) -> Backup:
    """Verifies a whole backup file, or the backup at the offsets `span` of an archive, and returns its metadata.

    Raises:
        CorruptSnapshot: the file is damaged, truncated or not a backup.
        UnknownFormat: a newer version wrote the file.
    """
    with closing(REAL_FILES.open_readonly(path)) as file:
        span = range(file.size()) if span is None else span
        head, view = _read_head(file, path, span)
        start = view.start
        meta = end = None
        pages: list[bytes] = []
        # The pages precede the payloads, so the list is complete when the iteration starts.
        expected = listed_in_all(pages)
        size, has_payloads = view.size(), False
        for part in read_snapshot(view, path):
            progress(view.position, size)
            if isinstance(part, SnapshotMeta):
                meta = part
            elif isinstance(part, SnapshotEnd):
                end = part
            elif isinstance(part, list):
                has_payloads = True
                if any((key, ref) != next(expected, None) for key, ref, _ in part):
                    raise CorruptSnapshot(str(path), start, "the payloads do not match the manifest")
            elif has_payloads:
                raise CorruptSnapshot(str(path), start, "a part of the state follows the payloads")
            elif isinstance(part, Page):
                pages.append(part.data)
    if next(expected, None) is not None:
        raise CorruptSnapshot(str(path), start, "payloads are missing")
    assert meta is not None and end is not None
    return Backup(path, head, meta, end, tuple(pages), span)


def backup_group_id(path: Path, span: range) -> tuple[str, str]:
    """Returns the group and its identity. Reads only the start of the backup, and raises like `verify_backup`."""
    with closing(REAL_FILES.open_readonly(path)) as file:
        head, view = _read_head(file, path, span)
        meta = next(read_snapshot(view, path))
    assert isinstance(meta, SnapshotMeta), "a snapshot starts with its metadata"
    return head.group, meta.configuration.group_id


def backup_chunks(path: Path, span: range | None = None) -> Iterator[bytes]:
    """Yields the snapshot chunks of a backup. Call `verify_backup` first. Both functions raise the same errors."""
    with closing(REAL_FILES.open_readonly(path)) as file:
        _, view = _read_head(file, path, span)
        for part in read_snapshot(view, path):
            if isinstance(part, list):
                return  # Only payloads follow, and they can be gigabytes.
            if isinstance(part, bytes):
                yield part


def backup_payloads(path: Path, span: range | None = None) -> Iterator[Payload]:
    """Yields the payloads of a backup, in the order of its manifest. Works like `backup_chunks`."""
    with closing(REAL_FILES.open_readonly(path)) as file:
        _, view = _read_head(file, path, span)
        for part in read_snapshot(view, path):
            if isinstance(part, list):
                yield from part


def _read_head(file: File, path: Path, span: range | None) -> tuple[BackupHead, _OffsetView]:
    """Returns the BACKUP record and the embedded snapshot file."""
    start, stop = (0, file.size()) if span is None else (span.start, span.stop)
    record = _head_record(_OffsetView(file, start, stop).read(0, _HEAD_BYTES_MAX), str(path))
    return _decode_head(record.body, path), _OffsetView(file, start + record.end, stop)


def _head_record(raw: bytes, name: str) -> Record:
    seed = decode_file_header(raw, BACKUP_MAGIC, name)
    if seed is None:
        raise CorruptSnapshot(name, 0, "not a backup file")
    record = read_record(raw, FILE_HEADER_BYTES, seed)
    if record is None or record.type != RecordType.BACKUP:
        raise CorruptSnapshot(name, FILE_HEADER_BYTES, "the backup's header is damaged")
    return record


def _encode_head(head: BackupHead) -> bytes:
    texts = [text.encode()[:255] for text in (head.group, head.node, head.version, head.cluster)]
    return _TAKEN.pack(head.taken_ms) + b"".join(bytes((len(text),)) + text for text in texts)


def _decode_head(body: bytes, path: Path) -> BackupHead:
    try:
        texts: list[str] = []
        position = _TAKEN.size
        while len(texts) < _TEXTS_MIN or (len(texts) < _TEXTS_MAX and position < len(body)):
            end = position + 1 + body[position]
            texts.append(body[position + 1 : end].decode())
            position = end
        is_version0 = len(texts) == _TEXTS_MIN
        group, node, version, cluster = (*texts, "") if is_version0 else texts
        return BackupHead(_TAKEN.unpack_from(body)[0], group, node, version, cluster, is_version0)
    except (struct.error, IndexError, UnicodeDecodeError) as error:
        raise CorruptSnapshot(str(path), FILE_HEADER_BYTES, f"invalid backup header: {error}") from None


class _OffsetView:
    """A read-only view of a file from the offset `start` to the offset `stop`."""

    def __init__(self, file: File, start: int, stop: int) -> None:
        self._file = file
        self.start = start
        self._stop = stop
        #: The end of the last read.
        self.position = 0

    def read(self, offset: int, size: int) -> bytes:
        data = self._file.read(self.start + offset, max(0, min(size, self.size() - offset)))
        self.position = offset + len(data)
        return data

    def size(self) -> int:
        return self._stop - self.start
