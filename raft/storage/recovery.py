"""Reads the write-ahead log at startup, and distinguishes a torn last write from corruption.

Records are written in batches, with an fsync after each batch. So a power loss can damage (tear) only the last batch.
A torn batch was never acknowledged, so the class `Wal` can safely truncate it; this module only reads. Any other
unreadable data raises `CorruptLog`. Never truncate such data: other systems have lost acknowledged writes that way.
"""

import errno
import gc
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from ..core.types import Entry, HardState, Index, SnapshotMeta, Term
from .errors import CorruptLog
from .files import Files
from .record import (
    FILE_HEADER_BYTES,
    LOG_MAGIC,
    MARK,
    MalformedBody,
    Record,
    RecordType,
    SegmentStart,
    decode_entry,
    decode_file_header,
    decode_hard_state,
    decode_meta,
    decode_segment_start,
    read_entries,
    read_record,
    record_length,
)

SEGMENT_SUFFIX = ".wal"
_SEQUENCE_DIGITS = 16

#: The smallest unit that a disk writes atomically. A power loss keeps or loses whole sectors.
SECTOR_BYTES = 512
#: After a damaged record, recovery searches for intact records. Data that imitates records could make that very
#: slow. So the search raises `CorruptLog` once it has checksummed more bytes than the file size times this factor.
SEARCH_PASSES_MAX = 16


def segment_name(sequence: int) -> str:
    return f"{sequence:0{_SEQUENCE_DIGITS}d}{SEGMENT_SUFFIX}"


def segment_sequences(names: Iterable[str]) -> list[int]:
    """Returns the sorted sequence numbers of the segment files among `names`."""
    stems = [name.removesuffix(SEGMENT_SUFFIX) for name in names if name.endswith(SEGMENT_SUFFIX)]
    return sorted(int(stem) for stem in stems if len(stem) == _SEQUENCE_DIGITS and stem.isdigit())


@dataclass(slots=True)
class Segment:
    """One file of the log."""

    sequence: int
    path: Path
    #: Offset of the end of the segment's last record.
    size: int
    #: Highest entry index in this segment, or 0. Entries that were overwritten later do not count. The segment may be
    #: deleted once a snapshot covers this index.
    index_max: Index = 0


@dataclass(slots=True)
class LogContents:
    """The state that results from replaying all records of the log."""

    hard_state: HardState = field(default_factory=HardState)
    #: Metadata of the latest snapshot that the log references. The snapshot's data is in a separate file.
    snapshot: SnapshotMeta | None = None
    #: Index before the first of `entries`.
    base_index: Index = 0
    #: Term of the entry at `base_index`; 0 if it is not known.
    base_term: Term = 0
    #: The entries from `base_index + 1` on, without gaps. The snapshot may already cover some of them.
    entries: list[Entry] = field(default_factory=list)
    segments: list[Segment] = field(default_factory=list)
    #: Checksum seed of the last segment.
    seed: int = 0
    #: Offset and bytes of the last batch in the last segment. `Wal` writes this batch again at startup: if its fsync
    #: failed, the batch may exist only in the page cache and not on disk.
    tail_offset: int = 0
    tail: bytes = b""
    #: Size of the torn write after the last intact record, without trailing zeroes.
    cut_bytes: int = 0
    #: Bytes of entry records since the newest snapshot.
    entry_bytes: int = 0

    @property
    def last_index(self) -> Index:
        return self.base_index + len(self.entries)

    @property
    def last_term(self) -> Term:
        return self.entries[-1].term if self.entries else self.base_term

    def apply(self, record: Record) -> None:
        """Replays a record that is not an entry. Raises `MalformedBody` if it conflicts with earlier records."""
        if record.type == RecordType.HARD_STATE:
            self.hard_state = decode_hard_state(record.body)
        elif record.type == RecordType.SNAPSHOT:
            meta = decode_meta(record.body)
            if meta.index > self.last_index:
                raise MalformedBody(f"snapshot index {meta.index} is after the last log index {self.last_index}")
            if meta != self.snapshot:
                self.entry_bytes = 0
            self.snapshot = meta
        elif record.type == RecordType.RESET:
            self.snapshot = decode_meta(record.body)
            self._forget(self.snapshot)
        elif record.type != RecordType.SEAL:
            raise MalformedBody(f"unexpected record of type {record.type}")

    def extend(self, entries: list[Entry], size: int) -> None:
        """Appends entries that take `size` bytes in the file."""
        if entries:
            self.entries += entries
            self.segments[-1].index_max = entries[-1].index
            self.entry_bytes += size

    def start_segment(self, start: SegmentStart, path: Path) -> None:
        """Adds a segment. Raises `MalformedBody` if it does not continue the previous segment."""
        if not self.segments:
            self.base_index, self.base_term = start.last_index, start.last_term
        elif (start.last_index, start.last_term) != (self.last_index, self.last_term):
            raise MalformedBody(f"continues a log that ended at {start.last_index}, not at {self.last_index}")
        self.segments.append(Segment(start.sequence, path, 0))

    def replace_from(self, index: Index) -> None:
        """Discards the entries from `index` on, because the next record overwrites that index (paper 5.3)."""
        if not 1 <= index <= self.last_index:
            raise MalformedBody(f"entry {index} follows entry {self.last_index}")
        if index <= self.base_index:
            self.base_index, self.base_term = index - 1, 0
        del self.entries[index - self.base_index - 1 :]
        assert self.last_index == index - 1, "otherwise recovery would loop on this record"
        clamp_index_max(self.segments, index - 1)

    def _forget(self, snapshot: SnapshotMeta) -> None:
        self.base_index, self.base_term = snapshot.index, snapshot.term
        self.entries = []
        self.entry_bytes = 0
        clamp_index_max(self.segments, 0)


def clamp_index_max(segments: Iterable[Segment], index: Index) -> None:
    """Records that the entries after `index` were replaced, so that they no longer prevent deleting a segment."""
    for segment in segments:
        segment.index_max = min(segment.index_max, index)


def read_log(files: Files, directory: Path) -> LogContents:
    """Reads all segments of a directory in order. Returns empty contents if there are no segments.

    Raises:
        CorruptLog: data is damaged or missing, and a power loss cannot explain that.
        UnknownFormat: a newer version wrote a segment.
    """
    contents = LogContents()
    sequences = segment_sequences(files.names(directory))
    with gc_paused():
        for number, sequence in enumerate(sequences):
            path = directory / segment_name(sequence)
            expected = sequences[0] + number
            if sequence != expected:
                raise CorruptLog(str(directory / segment_name(expected)), 0, "the segment is missing")
            raw = read_whole(files, path)
            _read_segment(contents, raw, path, sequence, last=number == len(sequences) - 1)
    _check_covered(contents, directory)
    return contents


@contextmanager
def gc_paused() -> Iterator[None]:
    """Disables the garbage collector while many long-lived objects, such as log entries, are created. Otherwise a
    third of the loading time would be spent on scanning these objects again and again."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()


def read_whole(files: Files, path: Path) -> bytes:
    """Returns the content of a file. Raises CorruptLog for EIO, and OSError with the file name for other errors."""
    try:
        file = files.open_readonly(path)
        try:
            return file.read(0, file.size())
        finally:
            file.close()
    except OSError as error:
        if error.errno != errno.EIO:
            error.filename = error.filename or str(path)
            raise
        raise CorruptLog(str(path), 0, f"cannot be read: {error}") from error


def _read_segment(contents: LogContents, raw: bytes, path: Path, sequence: int, *, last: bool) -> None:
    seed = decode_file_header(raw, LOG_MAGIC, str(path))
    first = read_record(raw, FILE_HEADER_BYTES, seed) if seed is not None else None
    if seed is None or first is None or first.type != RecordType.SEGMENT:
        # This cannot be a torn write: a segment file gets its final name only after its first records are durable.
        raise CorruptLog(str(path), 0, "the start of the segment is unreadable")
    position, durable, at = first.end, 0, first
    try:
        start = decode_segment_start(first.body)
        if start.sequence != sequence:
            raise MalformedBody(f"the file contains segment {start.sequence}")
        _check_previous_segment(contents, start)
        contents.start_segment(start, path)
        while True:
            run = read_entries(raw, position, seed, durable=durable, first_index=contents.last_index + 1)
            contents.extend(run.entries, run.end - position)
            position, durable = run.end, run.durable
            record = read_record(raw, position, seed)
            if record is None:
                break
            at = record
            if not durable <= at.durable <= at.offset:
                raise MalformedBody(f"durable offset {at.durable} after {durable}")
            if at.type == RecordType.ENTRY:
                # This entry does not have the next index. A lower index overwrites entries; a higher one is an error.
                contents.replace_from(decode_entry(at).index)
                continue
            contents.apply(at)
            position, durable = at.end, at.durable
    except MalformedBody as error:
        raise CorruptLog(str(path), at.offset, str(error)) from None
    contents.segments[-1].size, contents.seed = position, seed
    if last:
        # The preallocated rest is usually blank, and `rstrip` would take milliseconds to find that out.
        if not raw.endswith(bytes(len(raw) - position)):
            check_torn(raw, position, seed, str(path))
            contents.cut_bytes = len(raw.rstrip(b"\0")) - position
        contents.tail_offset, contents.tail = durable, raw[durable:position]


def _check_previous_segment(contents: LogContents, start: SegmentStart) -> None:
    """Checks that the previous segment has `start.previous_bytes` intact bytes. Only a log's end may be torn."""
    if contents.segments and contents.segments[-1].size != start.previous_bytes:
        previous = contents.segments[-1]
        raise CorruptLog(
            str(previous.path),
            previous.size,
            f"a record is damaged; {start.previous_bytes} bytes were intact",
        )


def _check_covered(contents: LogContents, directory: Path) -> None:
    """Checks that there is no gap between the snapshot and the first entry."""
    covered = contents.snapshot.index if contents.snapshot is not None else 0
    if contents.base_index > covered:
        first = contents.segments[0].path if contents.segments else directory
        raise CorruptLog(
            str(first), 0, f"entries {covered + 1} to {contents.base_index} are missing before this segment"
        )


def check_torn(raw: bytes, damaged: int, seed: int, path: str) -> None:
    """Checks that a power loss can explain the unreadable data at offset `damaged` of the last segment. If this
    function returns, the last batch was never completely durable and may be truncated.

    The damage is corruption if an intact record follows it and one of these is true:
    - The record's field `durable` shows that the damaged bytes were already synced when the record was written.
    - No sector between the damage and the record is all zeroes, as a sector lost in a power loss would be.

    Raises:
        CorruptLog: the data at `damaged` was once intact.
    """
    damage = "a record is damaged, and intact ones follow"
    position, budget = damaged, len(raw) * SEARCH_PASSES_MAX
    seen_of_batch = False
    while (found := raw.find(MARK, position)) >= 0:
        record = read_record(raw, found, seed)
        if record is None:
            claimed = record_length(raw, found)
            budget -= claimed if found + claimed <= len(raw) else 0
            if budget < 0:
                raise CorruptLog(path, damaged, "cannot determine if this is a torn write or corruption")
            position = found + 1
            continue
        if record.durable > damaged:
            raise CorruptLog(path, damaged, damage)
        if not seen_of_batch and not _lost_sector(raw, damaged, record.offset):
            raise CorruptLog(path, damaged, damage)
        seen_of_batch = True
        position = record.end


def _lost_sector(raw: bytes, start: int, end: int) -> bool:
    """Returns True if a sector between `start` and `end` is all zeroes, which means that its write was lost. In the
    first sector, ignores the bytes before `start`, because they can be from a previous write."""
    return any(
        not raw[max(sector, start) : sector + SECTOR_BYTES].strip(b"\0")
        for sector in range(start - start % SECTOR_BYTES, end, SECTOR_BYTES)
    )
