"""The write-ahead log, which stores hard state, entries and snapshot markers in a series of segment files.

- Each batch takes one write and one sync. The next batch is written only after that sync has returned.
- After a write or sync has failed, the `Wal` never writes again.
- A segment gets its final name only after its first records are durable. These records repeat the state that is
  needed from earlier segments, so old segments can be deleted as whole files.

`record.py` defines the format. `recovery.py` decides if damage is a torn write or corruption.
"""

from collections.abc import Sequence
from pathlib import Path
from random import Random

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core.ready import Persist
from ..core.types import HardState, Index, SnapshotMeta, Term
from .errors import DiskFull
from .files import Files
from .record import (
    FILE_BYTES_MAX,
    LOG_MAGIC,
    RecordType,
    SegmentStart,
    encode_entries,
    encode_file_header,
    encode_hard_state,
    encode_meta,
    encode_record,
    encode_segment_start,
)
from .recovery import LogContents, Segment, clamp_index_max, segment_name
from .segment import SegmentWriter

SEGMENT_BYTES_MIN = 4096


class FailureGuard:
    """A context manager that remembers if its block ever raised `OSError`. After such an error the content of the
    disk is unknown, and nothing may be written. `DiskFull` is ignored, because it leaves the content unchanged.
    """

    __slots__ = ("ok",)

    def __init__(self) -> None:
        self.ok = True

    def __enter__(self) -> None: ...

    def __exit__(self, kind: type[BaseException] | None, *rest: object) -> None:
        if kind is not None and issubclass(kind, OSError):
            self.ok = False


class Wal:
    """The log of one data directory. Not thread-safe."""

    def __init__(
        self,
        files: Files,
        directory: Path,
        contents: LogContents,
        *,
        segment_bytes: int,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        """Opens the recovered log, given as `contents`, or creates a new log. Truncates a torn last write, and makes
        the recovered data durable. Raises DiskFull if there is no space for the first segment."""
        assert SEGMENT_BYTES_MIN <= segment_bytes <= FILE_BYTES_MAX // 2, f"segments of {segment_bytes} bytes"
        self._files = files
        self._directory = directory
        self._segment_bytes = self._rotation_bytes = segment_bytes
        self._random = random
        #: Oldest first; the last one is being written.
        self._segments: list[Segment] = contents.segments
        #: Writer of the last segment, or None after `close`.
        self._writer: SegmentWriter | None = None
        #: Size of the last segment at its creation. Until the segment grows, it accepts even an oversized batch.
        self._start_bytes = 0
        #: True if the segment is new, or ends with a SEAL record, which proves that the last batch is complete.
        self._sealed = False
        self._guard = FailureGuard()
        #: Bytes of entries after the newest snapshot.
        self.entry_bytes = contents.entry_bytes
        self._hard_state: HardState = contents.hard_state
        self._snapshot: SnapshotMeta | None = contents.snapshot
        self._last_index: Index = contents.last_index
        self._last_term: Term = contents.last_term
        # Sync the directory, because the file names that recovery saw may not be durable yet.
        files.sync_directory(directory)
        if contents.segments:
            self._continue(contents)
        else:
            self._start_segment()

    def write(self, batch: Sequence[Persist]) -> int:
        """Appends and syncs the batch, and returns the number of bytes written. An empty batch causes no I/O.

        Raises:
            DiskFull: nothing was written, and the batch may be retried.
            OSError: the log must not be used any more.
        """
        writer = self._usable()
        self._check_batch(batch)
        data = self._encode(batch, writer)
        if not data:
            return 0
        with self._guard:
            if writer.end + len(data) > self._rotation_bytes and writer.end > self._start_bytes:
                writer = self._start_segment()
                data = self._encode(batch, writer)
            self._append(writer, data)
            writer.sync()
        self.entry_bytes += len(data)
        for persist in batch:
            self._note(persist)
        return len(data)

    def limit_segments(self, bytes_max: int) -> None:
        self._rotation_bytes = min(self._segment_bytes, bytes_max)

    def mark_snapshot(self, meta: SnapshotMeta) -> None:
        """Writes a SNAPSHOT record for a local snapshot. The snapshot file must already be durable. Entries up to
        its index may then be compacted. Raises the same errors as `write`."""
        writer = self._usable()
        assert meta.index <= self._last_index, f"snapshot at {meta.index}, log ends at {self._last_index}"
        with self._guard:
            self._append(writer, writer.record(RecordType.SNAPSHOT, encode_meta(meta)))
            writer.sync()
        self._snapshot = meta
        self.entry_bytes = 0

    def compact(self, index: Index) -> None:
        """Deletes the oldest segments whose entries are all at or before `index`.

        The latest snapshot must cover `index`. After an OSError, the log must not be used any more.
        """
        self._usable()
        covered = self._snapshot.index if self._snapshot is not None else 0
        assert index <= covered, f"compact to {index} with a snapshot at {covered}"
        while len(self._segments) > 1 and self._segments[0].index_max <= index:
            # Delete the oldest first and sync each deletion, so that a power loss cannot leave a gap.
            with self._guard:
                self._files.remove(self._segments[0].path)
                self._files.sync_directory(self._directory)
            del self._segments[0]

    def seal(self) -> None:
        """Appends a SEAL record, which proves that the last batch was completely written. Recovery then treats
        damage in that batch as corruption, not as a torn write. The SEAL record is not synced, because losing it
        loses no data. Call this when the disk is idle. Raises the same errors as `write`."""
        writer = self._usable()
        if not self._sealed:
            with self._guard:
                self._append(writer, writer.record(RecordType.SEAL, b""))
            self._sealed = True

    def close(self, *, seal: bool = True) -> None:
        """Closes the log. Seals it first if `seal` is True and no write has failed."""
        writer = self._writer
        if writer is None:
            return
        try:
            if seal and self._guard.ok:
                self.seal()
                writer.sync()
        except DiskFull:
            pass  # the seal is optional
        finally:
            self._writer = None
            writer.close()

    @property
    def log_bytes(self) -> int:
        """Bytes of records in all segments."""
        return sum(segment.size for segment in self._segments)

    @property
    def snapshot(self) -> SnapshotMeta | None:
        """The latest snapshot that the log references."""
        return self._snapshot

    # Batches

    def _encode(self, batch: Sequence[Persist], writer: SegmentWriter) -> bytes:
        parts: list[bytes] = []
        offset = writer.end
        for persist in batch:
            if persist.hard_state is not None:
                parts.append(writer.record(RecordType.HARD_STATE, encode_hard_state(persist.hard_state), offset))
                offset += len(parts[-1])
            if persist.snapshot is not None:
                parts.append(writer.record(RecordType.RESET, encode_meta(persist.snapshot), offset))
                offset += len(parts[-1])
            if persist.entries:
                offset = encode_entries(
                    persist.entries, offset=offset, durable=writer.durable, seed=writer.seed, into=parts
                )
        return b"".join(parts)

    def _check_batch(self, batch: Sequence[Persist]) -> None:
        """Asserts that the batch is consistent with the log. A bug in the caller must not make the log unreadable."""
        term, last_index = self._hard_state.term, self._last_index
        for persist in batch:
            if persist.hard_state is not None:
                assert persist.hard_state.term >= term, f"term {persist.hard_state.term} after {term}"
                term = persist.hard_state.term
            if persist.snapshot is not None:
                covered = self._snapshot.index if self._snapshot is not None else 0
                assert persist.snapshot.index > covered, f"snapshot {persist.snapshot.index} after {covered}"
                last_index = persist.snapshot.index
            if persist.entries:
                first, last = persist.entries[0].index, persist.entries[-1].index
                assert 0 < first <= last_index + 1, f"entry {first} after {last_index}"
                assert last - first + 1 == len(persist.entries), f"a gap between {first} and {last}"
                last_index = last

    def _note(self, persist: Persist) -> None:
        """Updates the in-memory state after `persist` has become durable."""
        if persist.hard_state is not None:
            self._hard_state = persist.hard_state
        if persist.snapshot is not None:
            self._snapshot = persist.snapshot
            self._last_index, self._last_term = persist.snapshot.index, persist.snapshot.term
            self.entry_bytes = 0
            clamp_index_max(self._segments, 0)
        if persist.entries:
            first, last = persist.entries[0].index, persist.entries[-1]
            if first <= self._last_index:
                clamp_index_max(self._segments, first - 1)
            self._last_index, self._last_term = last.index, last.term
            self._segments[-1].index_max = last.index

    def _append(self, writer: SegmentWriter, data: bytes) -> None:
        writer.append(data)
        self._segments[-1].size = writer.end
        self._sealed = False

    # Segments

    def _start_segment(self) -> SegmentWriter:
        """Creates the next segment and switches to it. After `DiskFull`, the current segment stays in use."""
        previous = self._segments[-1] if self._segments else None
        sequence = previous.sequence + 1 if previous is not None else 1
        if self._writer is not None:
            # Free the old segment's unused space and sync. Its size must be durable, as the new segment records it.
            self._writer.trim()
        seed = self._random.getrandbits(32)
        start = self._encode_start(sequence, previous.size if previous is not None else 0, seed)
        path = self._directory / segment_name(sequence)
        writer = SegmentWriter.create(self._files, path, start, seed=seed, ahead_bytes=self._segment_bytes)
        if self._writer is not None:
            self._writer.close()
        self._writer = writer
        self._segments.append(Segment(sequence, path, len(start)))
        self._start_bytes = len(start)
        self._sealed = True
        return writer

    def _encode_start(self, sequence: int, previous_bytes: int, seed: int) -> bytes:
        """Encodes the file header and the records that repeat the state from earlier segments."""
        start = SegmentStart(sequence, previous_bytes, self._last_index, self._last_term)
        records = [
            (RecordType.SEGMENT, encode_segment_start(start)),
            (RecordType.HARD_STATE, encode_hard_state(self._hard_state)),
        ]
        if self._snapshot is not None:
            records.append((RecordType.SNAPSHOT, encode_meta(self._snapshot)))
        encoded = encode_file_header(LOG_MAGIC, seed=seed, meta=self._snapshot)
        for type, body in records:
            encoded += encode_record(type, body, offset=len(encoded), durable=0, seed=seed)
        return encoded

    def _continue(self, contents: LogContents) -> None:
        """Reopens the last segment, truncates a torn write, and makes the recovered data durable.

        After a failed sync, Linux can keep data readable in the page cache but never write it to disk (Rebello et
        al., ATC'20). Recovery may have read such data. Only the last batch can be affected, so it is written again.
        """
        last = contents.segments[-1]
        file = self._files.open(last.path)
        if contents.cut_bytes:
            file.truncate(last.size)
        file.write(contents.tail_offset, contents.tail)
        file.sync()
        self._writer = SegmentWriter(file, seed=contents.seed, end=last.size, ahead_bytes=self._segment_bytes)

    def _usable(self) -> SegmentWriter:
        assert self._writer is not None, "the log is closed"
        if not self._guard.ok:
            raise OSError("a write to the log failed before, so no more writes are allowed")
        return self._writer
