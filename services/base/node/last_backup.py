"""Records when the last backup of a group was taken, in the file LAST_BACKUP of the group's folder.

The file only informs operators. A node starts without it. It is stored next to the
log of the Raft group, so it disappears when the group's data is restored from a backup or moved aside.
"""

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metric_families import Row
from mufakat_server.raft.admission.group_identity import made_us
from mufakat_server.raft.storage.errors import CorruptStorage
from mufakat_server.raft.storage.incarnation import read_line, write_line

from .context import NodeContext

FILE_NAME = "LAST_BACKUP"
#: The content of the file: the Unix time, in milliseconds, at which the backup was taken.
_TIME = re.compile(rb"[0-9]{1,15}")

logger = get_logger("services.node.last_backup")


async def record_backup(context: NodeContext, group: str, taken_ms: int) -> None:
    """Stores the time of a backup. A disk error is only logged, because the backup itself is complete."""
    context.operator.backup_taken_ms[group] = taken_ms
    try:
        async with context.operator.recording_backup:
            await asyncio.to_thread(write_line, context.environment.files, _path(context, group), str(taken_ms))
    except OSError as error:
        logger.warning("the time of the backup cannot be stored", group=group, error=str(error))


async def last_backup_ms(context: NodeContext, group: str) -> int | None:
    """Returns the stored time, or None if the file is missing or unreadable."""
    try:
        line = await asyncio.to_thread(read_line, context.environment.files, _path(context, group), _TIME)
    except CorruptStorage, OSError:
        return None
    return int(line) if line else None


async def watch_backups(context: NodeContext) -> None:
    """Exports when the next backup of each group is due. Before the first backup, the group's creation counts."""
    allowed_s = context.settings.backup_age_hours_max * 3_600
    if not allowed_s:
        return
    taken_ms = context.operator.backup_taken_ms
    for group in context.nodes:
        taken_ms[group] = await last_backup_ms(context, group) or 0

    def due() -> Iterator[Row]:
        for group, node in context.nodes.items():
            group_id = node.status().group_id
            if since_ms := taken_ms[group] or (made_us(group_id) // 1_000 if group_id else 0):
                yield (group,), since_ms / 1_000 + allowed_s

    context.metrics.mufakat_backup_due_timestamp_seconds.watch(due)


def _path(context: NodeContext, group: str) -> Path:
    return Path(context.settings.data_dir) / group / FILE_NAME
