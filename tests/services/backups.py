"""Builds sample backups of groups that have applied a fixed list of commands."""

from pathlib import Path

from mufakat_server.raft.core.types import Configuration, SnapshotMeta
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead
from mufakat_server.services.operations.catalogue import SERVICES
from tests.services.sample_states import SAMPLE_COMMANDS, live

#: Creation time of the sample backups, in milliseconds since the epoch.
TAKEN_MS = 1_700_000_000_000
#: Log position and configuration of the sample backups.
PLACE = SnapshotMeta(99, 3, 60_000, Configuration(("node1", "node2"), life="g0006449c1d2e3f-9c0d1e77a1b2"))


def backup_of(group: str) -> bytes:
    machine = SERVICES[group].replicated()
    live(machine, SAMPLE_COMMANDS[group][0], first_index=1)
    encoder = BackupEncoder(BackupHead(TAKEN_MS, group, "node1", "0.1.0"), PLACE)
    return b"".join(encoder.pieces(machine.snapshot()))


def backup_in(folder: Path, group: str) -> Path:
    """Writes the sample backup of `group` into `folder` and returns its path. The content is deterministic."""
    path = folder / f"{group}.backup"
    path.write_bytes(backup_of(group))
    return path
