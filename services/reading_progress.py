"""Logs the progress of a node that reads its data directory, and parses these log lines for `mufakat up`.

A node opens its ports only after it has verified its files. Until then, its log is the only sign of progress.
"""

import asyncio
import re

from mufakat_server.common.logs import get_logger
from mufakat_server.raft.storage.files import RealFile

REPORT_SECONDS = 5.0
READING = "the data directory is still being read"

logger = get_logger("services.app")


async def log_reading(interval_s: float = REPORT_SECONDS) -> None:
    """Logs a line after each interval in which data was read. A node with a hanging disk logs nothing."""
    logged = RealFile.read_bytes
    while True:
        await asyncio.sleep(interval_s)
        if RealFile.read_bytes > logged:
            logged = RealFile.read_bytes
            logger.warning(READING, read_bytes=logged)


def parse_reading(line: str) -> str:
    """Describes the progress in a log line of any format. Returns "" if the line is not from `log_reading`."""
    found = re.search(r"read_bytes\W+(\d+)", line)
    return f"{READING}: {int(found[1]) / 2**20:.1f} MiB so far" if found and READING in line else ""
