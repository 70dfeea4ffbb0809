"""Keeps the failures of jobs visible, whichever way the application has set up logging."""

import logging
import sys
from contextlib import suppress

LOG_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"

logger: logging.Logger = logging.getLogger("mufakat")


def enable_logger() -> None:
    """Enables the library's logger. Its level, handlers and filters stay as they are.

    By default, `dictConfig` and `fileConfig` disable each existing logger that they do not name.
    """
    logger.disabled = False


def set_up_logging() -> None:
    """Logs to standard error at level INFO, unless a handler already gets the library's records.

    Call this only in a process that exists to run jobs, after the import of the application.
    """
    enable_logger()
    if not logger.hasHandlers():
        logging.basicConfig(level=logging.INFO, format=LOG_FORMAT)


def flush_output() -> None:
    """Writes the buffered output of a process that may end without Python's cleanup."""
    for stream in (sys.stdout, sys.stderr):
        # The program may have closed or replaced a stream.
        with suppress(Exception):
            stream.flush()
