"""Builds sample data directories, as a stopped node would leave them, and damages them."""

from pathlib import Path

from mufakat_server.raft.core.membership import encode_configuration
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, HardState, SnapshotMeta
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.incarnation import save_group_id, take_incarnation
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.operations.catalogue import SERVICES
from tests.services.sample_states import SAMPLE_COMMANDS

TERM = 7
GROUP_ID = "g0006449c1d2e3f-9c0d1e77a1b2"
MEMBERS = Configuration(
    ("node1", "node2", "node3"),
    addresses=(("node1", "127.0.0.1:8001"), ("node2", "127.0.0.1:8002")),
    group_id=GROUP_ID,
)


def entries_of(group: str, members: Configuration | None = MEMBERS) -> list[Entry]:
    """Returns a sample log from index 1: the configuration, the sample commands, a no-op and a time entry."""
    group_id = SAMPLE_COMMANDS[group][0]
    kinds = [(group_id[0][0], EntryKind.CONFIGURATION, encode_configuration(members))] if members is not None else []
    for time_ms, command, key in group_id:
        data = encode_command(command, idempotency_key=key, fingerprint=fingerprint(command) if key else None)
        kinds.append((time_ms, EntryKind.COMMAND, data))
    last_ms = group_id[-1][0]
    kinds += [(last_ms, EntryKind.NOOP, b""), (last_ms + 9_000, EntryKind.ADVANCE, b"")]
    return [Entry(number, TERM, *kind) for number, kind in enumerate(kinds, start=1)]


def applied(group: str, entries: list[Entry]) -> ReplicatedMachine:
    """Applies the entries directly to a new state machine and returns it. Tests use it as the expected state."""
    machine = SERVICES[group].replicated()
    for entry in entries:
        context = ApplyContext(entry.index, entry.time_ms)
        if entry.kind is EntryKind.COMMAND:
            machine.apply(context, entry.data)
        else:
            machine.advance(context)
    return machine


def write_disk(directory: Path, group: str, *, snapshot_at: int = 0, members: Configuration | None = MEMBERS) -> None:
    """Writes a group's directory with the sample log. A nonzero `snapshot_at` adds a snapshot at that index."""
    entries = entries_of(group, members)
    storage, recovered = open_storage(directory)
    take_incarnation(directory, fresh=recovered.fresh)
    save_group_id(directory, GROUP_ID)
    storage.write([Persist(HardState(TERM, "node2"), tuple(entries))])
    if snapshot_at:
        entry = entries[snapshot_at - 1]
        meta = SnapshotMeta(snapshot_at, entry.term, entry.time_ms, members or Configuration())
        storage.save_snapshot(meta, applied(group, entries[:snapshot_at]).snapshot())
        storage.mark_snapshot(meta)
    storage.close()


def damage_log(directory: Path) -> Path:
    """Flips a bit in an early entry of the oldest segment, and returns the segment's path."""
    segment = min(directory.glob("*.wal"))
    content = bytearray(segment.read_bytes())
    at = content.index(b"MR", 150)
    assert content.find(b"MR", at + 2) > 0, "damage in the last record would look like a torn write"
    content[at + 30] ^= 1
    segment.write_bytes(content)
    return segment
