"""Records when this node last sent a complete backup of a group, in the file LAST_BACKUP of the group's folder.

The file only informs operators. A node starts without it, and older releases ignore it. It is stored next to the
log of the Raft group, so it disappears when the group's data is restored from a backup or moved aside.
"""

import asyncio
import re
from pathlib import Path

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.storage.errors import CorruptStorage
from mufakat_server.raft.storage.incarnation import read_line, write_line

from .context import NodeContext

FILE_NAME = "LAST_BACKUP"
#: The content of the file: the Unix time, in milliseconds, at which the backup was taken.
_TIME = re.compile(rb"[0-9]{1,15}")

logger = get_logger("services.node.last_backup")


class _Writing(asyncio.Lock):
    """Serializes the writes, because they use the same temporary file."""


async def record_backup(context: NodeContext, group: str, taken_ms: int) -> None:
    """Stores the time of a backup. A disk error is only logged, because the backup itself is complete."""
    try:
        async with context.parts.setdefault(_Writing, _Writing()):
            await asyncio.to_thread(write_line, context.environment.files, _path(context, group), str(taken_ms))
    except OSError as error:
        logger.warning("the time of the backup cannot be stored", group=group, error=str(error))


async def last_backup_ms(context: NodeContext, group: str) -> int | None:
    """Returns the stored time, or None if the file is missing or unreadable."""
    try:
        line = await asyncio.to_thread(read_line, context.environment.files, _path(context, group), _TIME)
    except (CorruptStorage, OSError):
        return None
    return int(line) if line else None


def _path(context: NodeContext, group: str) -> Path:
    return Path(context.settings.data_dir) / group / FILE_NAME
