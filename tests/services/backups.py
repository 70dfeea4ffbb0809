"""Builds sample backups of groups that have applied a fixed list of commands."""

import io
from dataclasses import replace
from pathlib import Path

from mufakat_server.raft.core.types import Configuration, SnapshotMeta
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.tools.launcher.recovery.backup_archive import write_archive
from tests.services.sample_states import SAMPLE_COMMANDS, live

#: Creation time of the sample backups, in milliseconds since the epoch.
TAKEN_MS = 1_700_000_000_000
#: Log position and configuration of the sample backups.
PLACE = SnapshotMeta(99, 3, 60_000, Configuration(("node1", "node2"), group_id="g0006449c1d2e3f-9c0d1e77a1b2"))


def backup_of(
    group: str, group_id: str = PLACE.configuration.group_id, *, index: int = 99, is_empty: bool = False
) -> bytes:
    machine = SERVICES[group].replicated()
    live(machine, [] if is_empty else SAMPLE_COMMANDS[group][0], first_index=1)
    place = replace(PLACE, index=index, configuration=replace(PLACE.configuration, group_id=group_id))
    encoder = BackupEncoder(BackupHead(TAKEN_MS, group, "node1", "0.1.0"), place)
    return b"".join(encoder.pieces(machine.snapshot()))


def archive_of(groups=tuple(SAMPLE_COMMANDS), kind=io.BytesIO, backup=backup_of) -> bytes:
    output = kind()
    write_archive(output, {group: [backup(group)] for group in groups})
    return output.getvalue()


def backup_in(folder: Path, group: str) -> Path:
    """Writes the sample backup of `group` into `folder` and returns its path. The content is deterministic."""
    path = folder / f"{group}.backup"
    path.write_bytes(backup_of(group))
    return path
