"""Logs the progress of a node that reads its data directory, and parses these log lines for `mufakat up`.

A node opens its ports only after it has verified its files. Until then, its log is the only sign of progress.
The caller passes the logger, because importing it would slow down every command of the CLI.
"""

import asyncio
import re
from collections.abc import Callable

from mufakat_server.raft.storage.files import RealFile

REPORT_SECONDS = 5.0
READING = "the data directory is still being read"


async def log_reading(log: Callable[..., object], interval_s: float = REPORT_SECONDS) -> None:
    """Logs a line after each interval in which data was read. A node with a hanging disk logs nothing."""
    logged = RealFile.read_bytes
    while True:
        await asyncio.sleep(interval_s)
        if RealFile.read_bytes > logged:
            logged = RealFile.read_bytes
            log(READING, read_bytes=logged)


def read_bytes_in(line: str) -> int:
    """Returns the field `read_bytes` of a log line of any format, or 0. Only `log_reading` logs this field."""
    found = re.search(r"\bread_bytes\W+(\d+)", line)
    return int(found[1]) if found else 0
