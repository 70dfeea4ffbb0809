"""Reads the end of a log file and follows it across rotations (`common.telemetry.log_file`), like `tail -F`.

The old file is read to its end before the new one is opened. Lines are lost only if the log rotates twice between
two reads.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

#: Initial number of bytes to read from the end of a file. Multiplied by four until enough lines are found.
TAIL_BYTES = 256 * 1024

#: A longer line is split into pieces.
LINE_BYTES_MAX = 1 << 20


class LogTail:
    """Reads a log file that another process writes. A missing file counts as empty."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: BinaryIO | None = None
        #: The last line, while its newline has not been written yet.
        self._partial = b""

    def last_lines(self, count: int) -> list[str]:
        """Returns the last `count` complete lines, including the rotated file's. Call before `new_lines`."""
        lines = self._split(_end_of(file, count)) if (file := self._open()) else []
        if len(lines) < count:
            lines = [*_lines_of_older(self._path, count - len(lines)), *lines]
        return lines[-count:] if count else []

    def rest(self) -> list[str]:
        """Returns the buffered last line that has no newline yet, if there is one, and clears the buffer."""
        rest, self._partial = self._partial, b""
        return [_text(rest)] if rest else []

    def new_lines(self) -> list[str]:
        """Returns the complete lines that were added since the last call."""
        if (file := self._open()) is None:
            return []
        lines = self._read_on(file)
        if self._was_replaced(file):
            # The log was rotated. Read the old file again, because it may have grown since the read above.
            lines += [*self._read_on(file), *self.rest()]
            self.close()
            lines += self.new_lines()
        return lines

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _open(self) -> BinaryIO | None:
        if self._file is None:
            with suppress(FileNotFoundError):
                self._file = open(self._path, "rb")  # noqa: SIM115 - it stays open until `close`
        return self._file

    def _read_on(self, file: BinaryIO) -> list[str]:
        """Returns the complete lines after the current file position."""
        status = _status(file)
        if status is not None and status.st_size < file.tell():
            file.seek(0)  # the file was truncated
            self._partial = b""
        return self._split(file.read())

    def _split(self, data: bytes) -> list[str]:
        *whole, partial = (self._partial + data).split(b"\n")
        while len(partial) > LINE_BYTES_MAX:
            whole.append(partial[:LINE_BYTES_MAX])
            partial = partial[LINE_BYTES_MAX:]
        self._partial = partial
        return [_text(line) for line in whole]

    def _was_replaced(self, file: BinaryIO) -> bool:
        try:
            current = os.stat(self._path)
        except FileNotFoundError:
            return False  # being rotated or deleted; check again on the next read
        status = _status(file)
        return status is None or not os.path.samestat(current, status)


def _status(file: BinaryIO) -> os.stat_result | None:
    """Returns None if the file is on a Windows drive in WSL and was renamed, because `fstat` then fails."""
    try:
        return os.fstat(file.fileno())
    except FileNotFoundError:
        return None


def _lines_of_older(path: Path, count: int) -> list[str]:
    try:
        with open(path.with_name(path.name + ".1"), "rb") as file:
            return [_text(line) for line in _end_of(file, count).removesuffix(b"\n").split(b"\n")]
    except FileNotFoundError:
        return []


def _end_of(file: BinaryIO, count: int) -> bytes:
    """Reads at least the last `count` complete lines of a file, or the whole file if it has fewer lines.

    The result includes an unterminated last line. The file position is left at the end of the result.
    """
    size, read_bytes = file.seek(0, os.SEEK_END), TAIL_BYTES
    while True:
        start = file.seek(max(0, size - read_bytes))
        data = file.read(size - start)
        if start == 0:
            return data
        whole = data.partition(b"\n")[2]
        if whole.count(b"\n") >= count:
            return whole
        read_bytes *= 4


def _text(line: bytes) -> str:
    return line.decode("utf-8", "replace")
