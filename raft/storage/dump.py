"""Verifies a data directory and prints its records, without changing it.

This module takes no lock and writes nothing, so it can be used while the node runs. A write that is in progress
then looks like a torn write.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path

from ..core.types import Entry, SnapshotMeta
from ..payload_refs import PAIR_BYTES, Manifest, bytes_of, listed_in_all
from .checking import PayloadDamage, describe_damage, read_beside_node
from .errors import CorruptPayloads, CorruptSnapshot, CorruptStorage, UnknownFormat
from .files import REAL_FILES, Files
from .payload_file import number_of, open_payload_file
from .reading import Recovered, read_directory
from .record import (
    FILE_HEADER_BYTES,
    LOG_MAGIC,
    MARK,
    MalformedBody,
    Record,
    RecordType,
    decode_entry,
    decode_file_header,
    decode_hard_state,
    decode_meta,
    decode_segment_start,
    read_record,
)
from .recovery import SEGMENT_SUFFIX, read_whole
from .side_directories import is_side_directory
from .snapshot_file import inspect, read_manifest
from .snapshots import DAMAGED_SUFFIX, SNAPSHOT_SUFFIX, Snapshots

#: Describes the content of an entry in one line. Only the services know what a command means.
DescribeEntry = Callable[[Entry], str]

PAYLOAD_ADVICE = (
    "The node can start and serve. Run `mufakat repair NODE`, which restores these payloads from the other nodes."
)


@dataclass(frozen=True, slots=True)
class Verification:
    """The result of `verify`: whether a node could start on this directory, and with which state."""

    directory: Path
    #: The recovered state, or the error that would prevent the start.
    found: Recovered | CorruptStorage | UnknownFormat
    #: Harmless findings, such as a torn last write or a damaged snapshot that is not needed.
    notes: tuple[str, ...]
    #: The payloads that the snapshot lists, and those of them that a later check could not read.
    manifest: Manifest = field(default=(), repr=False)
    damage: tuple[PayloadDamage, ...] = ()

    @property
    def ok(self) -> bool:
        return self.problem is None and not self.damage

    @property
    def problem(self) -> CorruptStorage | UnknownFormat | None:
        return None if isinstance(self.found, Recovered) else self.found

    def __str__(self) -> str:
        found = self.found
        if isinstance(found, Recovered):
            snapshot = found.snapshot
            lines = [
                f"{self.directory}: {'DAMAGED' if self.damage else 'ok'}",
                f"  term {found.hard_state.term}, vote {found.hard_state.vote or 'none'}, snapshot "
                f"{f'{snapshot.index}@{snapshot.term}' if snapshot else 'none'}, "
                f"entries {snapshot.index + 1 if snapshot else 1} to {found.last_index}",
            ]
            if self.manifest:
                lines.append(f"  {_manifest(self.manifest)}")
            if self.damage:
                lines += [*(f"  problem: {line}" for line in describe_damage(self.damage)), f"  {PAYLOAD_ADVICE}"]
        else:
            lines = [f"{self.directory}: DAMAGED", f"  problem: {found}"]
        return "\n".join([*lines, *(f"  note: {note}" for note in self.notes)])


@dataclass(frozen=True, slots=True)
class Found:
    """The result of `data_directories`: the directories that contain a Raft log."""

    #: One directory per Raft group: the directory that was searched if it has a log, or else its subdirectories.
    groups: tuple[Path, ...]
    #: Directories that a node does not open: old data kept after a repair or recovery, or incomplete new data.
    unused: tuple[Path, ...] = ()


def data_directories(root: Path) -> Found:
    """Finds the logs in `root`, which is a group's directory or a node's data directory."""
    if _holds_log(root):
        return Found((root,))
    found = [path for path in sorted(root.iterdir()) if path.is_dir() and _holds_log(path)]
    unused = tuple(path for path in found if is_side_directory(path))
    return Found(tuple(path for path in found if path not in unused), unused)


def _holds_log(directory: Path) -> bool:
    # Use `listdir`, which raises for an unreadable directory. `glob` would treat that directory as empty.
    return any(name.endswith(SEGMENT_SUFFIX) for name in os.listdir(directory))


def verify(directory: Path, *, files: Files = REAL_FILES) -> Verification:
    """Runs the checks that a node runs at startup, and also verifies every snapshot file. Reads no payloads."""

    def read() -> tuple[Recovered, Manifest]:
        found = read_directory(directory, files=files)
        return found, found.manifest()

    notes = _damaged_snapshots(files, directory)
    try:
        found, manifest = read_beside_node(files, directory, read)
    except (CorruptStorage, UnknownFormat) as error:
        return Verification(directory, error, tuple(notes))
    if found.cut_bytes:
        notes.append(f"the last write is torn; the next start truncates {found.cut_bytes} bytes")
    if found.damaged_snapshot and found.snapshot is not None:
        notes.append(f"the snapshot at {found.snapshot.index} replaces the damaged {found.damaged_snapshot}")
    return Verification(directory, found, tuple(notes), manifest)


def dump(
    directory: Path, *, describe_entry: DescribeEntry = lambda entry: "", files: Files = REAL_FILES
) -> Iterator[str]:
    """Yields a description of every file in the directory, with one line per log record or damaged range."""
    for name in files.names(directory):
        path = directory / name
        try:
            if name.endswith(SEGMENT_SUFFIX):
                yield from _dump_segment(files, path, describe_entry)
            elif name.endswith((SNAPSHOT_SUFFIX, SNAPSHOT_SUFFIX + DAMAGED_SUFFIX)):
                yield _dump_snapshot(files, path)
            elif (number := number_of(name)) is not None:
                yield _dump_payloads(files, path, number)
            else:
                yield name
        except FileNotFoundError:
            yield f"{name}: no longer exists"


def _damaged_snapshots(files: Files, directory: Path) -> list[str]:
    """Returns an error message for each snapshot file that cannot be read."""
    snapshots = Snapshots(files, directory)
    damages: list[str] = []
    for index, term in snapshots.metas():
        try:
            with suppress(FileNotFoundError):  # A running node has deleted it.
                snapshots.inspect(SnapshotMeta(index, term))
        except (CorruptSnapshot, UnknownFormat) as error:
            damages.append(str(error))
    return damages


def _dump_snapshot(files: Files, path: Path) -> str:
    try:
        info = inspect(files, path)
    except (CorruptSnapshot, UnknownFormat) as error:
        return f"{path.name}: {error}"
    with closing(files.open_readonly(path)) as file:
        manifest = read_manifest(file, path)
    line = f"{path.name}: {_meta(info.meta)}, {info.end.chunks} chunks of {info.end.size} bytes, id {info.id}"
    return f"{line}, {_manifest(manifest)}" if manifest else line


def _manifest(manifest: Manifest) -> str:
    count = sum(map(len, manifest)) // PAIR_BYTES
    return f"manifest with {count} payloads of {bytes_of(listed_in_all(manifest))} bytes"


def _dump_payloads(files: Files, path: Path, number: int) -> str:
    """Describes the list at the start of the file. Does not read the payloads."""
    try:
        file = open_payload_file(files, path, number)
    except (CorruptPayloads, UnknownFormat) as error:
        return f"{path.name}: {error}"
    ids = f", message ids {file.keys[0]} to {file.keys[-1]}" if file.keys else ""
    return f"{path.name}: {len(file.keys)} payloads of {bytes_of(file.listed())} bytes{ids}"


def _dump_segment(files: Files, path: Path, describe_entry: DescribeEntry) -> Iterator[str]:
    raw = read_whole(files, path)
    yield f"{path.name}: {len(raw)} bytes"
    try:
        seed = decode_file_header(raw, LOG_MAGIC, str(path))
    except UnknownFormat as error:
        yield f"  {error}"
        return
    if seed is None:
        yield "  not a log segment"
        return
    position, end = FILE_HEADER_BYTES, len(raw.rstrip(b"\0"))
    while position < end:
        record = read_record(raw, position, seed)
        if record is not None:
            yield f"{position:>12}  {_describe(record, describe_entry)}"
            position = record.end
        else:
            following = _next_intact(raw, position, seed) or end
            yield f"{position:>12}  ?? {following - position} bytes that are not a valid record"
            position = following


def _next_intact(raw: bytes, position: int, seed: int) -> int | None:
    while (position := raw.find(MARK, position + 1)) >= 0:
        if read_record(raw, position, seed) is not None:
            return position
    return None


def _describe(record: Record, describe_entry: DescribeEntry) -> str:
    body = record.body
    try:
        if record.type == RecordType.ENTRY:
            entry = decode_entry(record)
            what = (
                f"{entry.index}@{entry.term} {entry.kind.name} {len(entry.data)} bytes, time {entry.time_ms}"
                f"  {describe_entry(entry)}"
            )
        elif record.type == RecordType.HARD_STATE:
            hard_state = decode_hard_state(body)
            what = f"term {hard_state.term}, vote {hard_state.vote or 'none'}"
        elif record.type == RecordType.SEGMENT:
            start = decode_segment_start(body)
            what = (
                f"sequence {start.sequence}, after {start.previous_bytes} bytes and entry "
                f"{start.last_index}@{start.last_term}"
            )
        elif record.type in (RecordType.SNAPSHOT, RecordType.RESET):
            what = _meta(decode_meta(body))
        else:
            what = ""
        return f"{RecordType(record.type).name:<10}  {what}".rstrip()
    except (MalformedBody, ValueError) as error:
        return f"?? type {record.type}: {error}"


def _meta(meta: SnapshotMeta) -> str:
    configuration = meta.configuration
    learners = f", learners {' '.join(configuration.learners)}" if configuration.learners else ""
    group_id = f", life {configuration.group_id}" if configuration.group_id else ""
    return (
        f"{meta.index}@{meta.term}, time {meta.time_ms}, voters {' '.join(configuration.voters) or 'none'}"
        f"{learners}{group_id}"
    )
