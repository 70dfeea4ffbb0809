"""Monitors a node's data directory: problems found at startup, free space, and deletion of the directory."""

from pathlib import Path

from mufakat_server.common.system.disk_space import DiskSpace, watch_disk
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.storage import Recovered
from mufakat_server.raft.storage.files import Files
from mufakat_server.raft.storage.snapshots import DAMAGED_SUFFIX

from .context import NodeContext
from .space.guard import SpaceGuard

logger = get_logger("services.node.data_watch")


def log_recovery(group: str, directory: Path, recovered: Recovered, metrics: Metrics, *, files: Files) -> None:
    """Logs the damage that the storage layer tolerated at startup: a bad snapshot or a torn last write."""
    if recovered.damaged_snapshot:
        aside = directory / (recovered.damaged_snapshot + DAMAGED_SUFFIX)
        is_there = aside.name in files.names(directory)
        metrics.mufakat_data_put_aside_total.labels(group).add(int(is_there))
        logger.warning(
            "the newest snapshot is damaged or missing; using an older snapshot and the log instead",
            group=group,
            snapshot=str(directory / recovered.damaged_snapshot),
            put_aside=str(aside) if is_there else None,
        )
    if recovered.cut_bytes:
        logger.warning("cut a torn last write", group=group, bytes=recovered.cut_bytes)


async def watch_data(context: NodeContext, guard: SpaceGuard) -> None:
    """Tracks the free disk space in the background, and stops all Raft groups if a data directory is deleted.

    Writes to deleted files still succeed, so the node would acknowledge writes that are gone at its next start.
    """

    def on_space(space: DiskSpace | None) -> float:
        context.space.disk_space = space
        return guard.on_space(space)

    def on_missing(error: OSError) -> None:
        for admin in context.admins.values():
            admin.fail(error)

    data_dir = Path(context.settings.data_dir)
    directories = [data_dir, *(data_dir / group for group in context.nodes)]
    environment = context.environment
    await watch_disk(
        directories,
        report=on_space,
        on_missing=on_missing,
        look=environment.look_at_disk,
        threads=environment.threads,
    )
