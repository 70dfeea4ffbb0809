"""Builds the cache snapshots that an export reads."""

from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.tools.launcher.recovery.backup_files import write_backup
from mufakat_server.services.tools.transfer.snapshot import Snapshot

TAKEN_MS = 1_700_000_000_000


def snapshot_of(log, folder):
    machine = SERVICES["cache"].replicated()
    machine.inner = log.machine
    encoder = BackupEncoder(BackupHead(TAKEN_MS, "cache", "node1", "0.1.0"), SnapshotMeta(log.index, 1, log.time_ms))
    return Snapshot(write_backup(folder / "cache.backup", encoder.pieces(machine.snapshot())))
