"""Provides a log handler that rotates its file and tolerates a full disk.

Logging never stops the node. A line that cannot be written is dropped, and the next successful write reports how
many lines were lost.

If the CLI starts a node as a local process, stdout and stderr also point to the log file. This captures output from
before logging is set up and from an interpreter crash. Each rotation redirects both to the new file. All writers
append, so they never overwrite each other.
"""

import io
import logging
import os
import sys
from contextlib import suppress
from typing import TextIO

#: File descriptors of stdout and stderr.
_STANDARD = (1, 2)


class LogFile(logging.Handler):
    """Appends one line per record. Renames the file to FILE.1 before it exceeds `bytes_max` (0: no limit).

    Raises:
        OSError: the file cannot be opened. Later errors are not raised.
    """

    def __init__(self, path: str, *, bytes_max: int) -> None:
        super().__init__()
        self._path = os.path.abspath(path)
        self._bytes_max = bytes_max
        #: Never closed, because the process may still log after `logging.shutdown`.
        self._file = _opened(self._path)
        #: The standard descriptors that point to the file. After a rename, `fstat` may no longer tell (see `_size`).
        self._redirected = [number for number in _STANDARD if _is_same(number, self._file.fileno())]
        #: Number of lines dropped since the last successful write.
        self._lost = 0
        #: The last write stopped in the middle of a line.
        self._torn = False

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._line(record)
            size = self._size()
            if 0 < self._bytes_max < size + len(line) and size > 0:
                self._roll_over()
            if self._lost:
                line = self._line(_lost_lines(self._lost)) + line
            self._write(line)
            self._lost = 0
        except OSError:
            self._lost += 1
        except Exception:
            self.handleError(record)

    def _size(self) -> int:
        try:
            return os.fstat(self._file.fileno()).st_size
        except FileNotFoundError:
            # On a Windows drive in WSL, `fstat` fails after a rename. A renamed file needs no rotation.
            return 0

    def _line(self, record: logging.LogRecord) -> bytes:
        return (self.format(record) + "\n").encode("utf-8", "backslashreplace")

    def _write(self, line: bytes) -> None:
        if self._torn:
            line = b"\n" + line
        written = os.write(self._file.fileno(), line)
        self._torn = written < len(line)
        if self._torn:
            raise OSError("the line was only partly written")

    def reopen(self) -> None:
        """Reopens the path after another program has renamed the file.

        Raises:
            OSError: the new file cannot be opened. Logging continues in the old file.
        """
        self.acquire()
        try:
            self._switch_file()
        finally:
            self.release()

    def _roll_over(self) -> None:
        with suppress(OSError):  # if the rename fails, the file keeps growing and no line is lost
            os.replace(self._path, self._path + ".1")
        self._switch_file()

    def _switch_file(self) -> None:
        before = self._file
        self._file = _opened(self._path)
        before.close()
        for number in self._redirected:
            with suppress(OSError):
                os.dup2(self._file.fileno(), number)


class LogStream(logging.StreamHandler[TextIO]):
    """A `StreamHandler` that ignores write errors, such as a full disk or a closed terminal."""

    def handleError(self, record: logging.LogRecord) -> None:
        if not isinstance(sys.exc_info()[1], OSError):
            super().handleError(record)


def _opened(path: str) -> io.FileIO:
    # Unbuffered, so that fragments of a failed write do not appear later.
    return open(path, "ab", buffering=0)


def _is_same(descriptor: int, other: int) -> bool:
    try:
        return os.path.sameopenfile(descriptor, other)
    except OSError:
        return False


def _lost_lines(count: int) -> logging.LogRecord:
    return logging.makeLogRecord(
        {
            "name": "common.log_file",
            "levelno": logging.WARNING,
            "levelname": "WARNING",
            "msg": f"{count} lines of this log were lost: writing to the disk failed",
        }
    )
