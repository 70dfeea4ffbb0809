"""Parses a client's byte stream into commands: RESP arrays of bulk strings, and inline commands.

For example, `*2 $3 GET $1 k`, with CRLF after each word, becomes `[b"GET", b"k"]`.

A client can announce a huge length in a header. So, unlike hiredis, this parser allocates memory only when the data
arrives. An oversized command is read and discarded. The client gets an error and can keep using the connection.

The fast paths split the input at each CRLF and compare the words with their announced lengths. They leave everything
else to the normal parser: invalid or incomplete input, long arguments, and arguments that contain CRLF. (The split
cuts such an argument, so it is shorter than announced.)
"""

import shlex
from collections import deque
from collections.abc import Callable
from io import BytesIO

#: Memory overhead per argument: a Python object and its list slot.
ARGUMENT_OVERHEAD_BYTES = 48
#: The overhead of this many arguments per allowed key or element does not count towards the size limit.
ARGUMENTS_PER_ITEM = 3
#: One call parses at most one chunk of input. A chunk below the minimum is extended, to limit the overhead.
CHUNK_BYTES_MIN, CHUNK_BYTES_MAX = 4 << 10, 128 << 10
#: Inside one long argument, a call may continue through this many further chunks, because it only copies them.
COPIED_CHUNKS_MAX = 16
#: Maximum length of an inline command.
LINE_BYTES_MAX = 64 * 1024
#: Maximum length of a header line, such as `$3`.
HEAD_BYTES_MAX = 32
#: Redis's limits. A larger announced count or length is a protocol error.
ANNOUNCED_ARGUMENTS_MAX = 2**31 - 1
ANNOUNCED_BYTES_MAX = 512 << 20

#: Placeholder for a command that was discarded because it was too large.
TOO_LARGE: list[bytes] = []

_ARRAY, _BULK = ord("*"), ord("$")
#: Lookup tables for the most common array headers and bulk string headers.
_COUNTS = {b"*%d" % count: count for count in range(1, 1024)}
_LENGTHS = {b"$%d" % length: length for length in range(1024)}
#: Maximum input that is split at once. This limits the memory of parsed commands that wait to run.
SPLIT_BYTES_MAX = 16 << 10
#: A command with this many arguments is split by itself, in several steps if necessary.
MANY_ARGUMENTS = 64
#: Input with at least this many lines is probably a pipeline, so a parser for pipelines is tried first.
PIPELINE_LINES_MIN = 14
#: Line prefixes of HTTP requests. They are rejected, because a web page can make a browser send HTTP to any port.
_HTTP_PREFIXES = (b"POST ", b"GET /", b"HOST:")

#: Maximum size of the input for `parse_single`. It is below the lowest possible limit of a command.
SINGLE_BYTES_MAX = 1000


class ProtocolError(Exception):
    """The input is invalid, so the start of the next command is unknown. The message is the same as in Redis."""


class CommandParser:
    """An incremental parser for the commands of one client.

    Args:
        limits: returns the maximum bytes of the next command, and the number of its arguments that count without
            their overhead.
    """

    def __init__(self, limits: Callable[[], tuple[int, int]]) -> None:
        self._limits = limits
        self._bytes_max, _ = limits()
        #: Commands that the fast path has parsed, in reverse order.
        self.parsed: list[list[bytes]] = []
        #: The unparsed input starts at `_at`, and continues in `chunks`.
        self._data = b""
        self._at = 0
        #: False after a split of `_data` was mostly wasted. Another try for each command would take quadratic time.
        self._may_split = True
        self.chunks: deque[bytes] = deque()
        self._chunks_bytes = 0
        #: An argument that spans chunks. It still lacks `_needed` bytes, including its CRLF.
        self._argument = BytesIO()
        self._needed = 0
        #: The partly parsed command. It lacks `_missing` arguments, and is too large if they exceed `_room` bytes.
        self._command: list[bytes] | None = None
        self._missing = self._room = 0
        #: The memory of that command.
        self._command_bytes = 0
        #: The memory of the commands that the normal parser has returned. The caller resets it.
        self.returned_bytes = 0
        #: The memory of the last of them.
        self.last_bytes = 0
        #: Total bytes received. Slow-client detection uses it to check that a partial command makes progress.
        self.total_bytes = 0

    @property
    def has_input(self) -> bool:
        """True if the parser holds a partial command, or a command that `next` has not returned yet."""
        return self._command is not None or bool(self.chunks or self.parsed) or self._at < len(self._data)

    @property
    def unparsed_bytes(self) -> int:
        return self._chunks_bytes + len(self._data) - self._at

    @property
    def held_bytes(self) -> int:
        """The memory of the input and the commands, except for the current chunk."""
        return self._chunks_bytes + self._command_bytes + self.returned_bytes

    def parse_single(self, data: bytes) -> list[bytes] | None:
        """Consumes `data` if it is exactly one short command, and returns that command. Otherwise, returns None, and
        the caller must `feed` the data. Call this only while the parser has no input."""
        lines = data.split(b"\r\n")
        if len(lines) != 2 + 2 * _COUNTS.get(lines[0], -1) or lines.pop():
            return None
        at = len(lines) - 1
        while at:
            if _LENGTHS.get(lines[at - 1]) != len(lines[at]):
                return None
            at -= 2
        self.total_bytes += len(data)
        self.last_bytes = 0
        return lines[2::2]

    def feed(self, data: bytes) -> None:
        size = len(data)
        self.total_bytes += size
        if size <= CHUNK_BYTES_MIN and not self.has_input:
            self._data, self._at = data, 0
            self._split_commands(0)
            return
        self._chunks_bytes += size
        if self.chunks and len(self.chunks[-1]) < CHUNK_BYTES_MIN:
            data = self.chunks.pop() + data
        self.chunks += [data[at : at + CHUNK_BYTES_MAX] for at in range(0, len(data), CHUNK_BYTES_MAX)]

    def next(self) -> list[bytes] | None:
        """Returns the next command, or `TOO_LARGE` (an empty list) for a discarded command. Returns None if no
        command is complete; call it again later if `chunks` remain. Raises `ProtocolError` for invalid input."""
        if self.parsed:
            return self.parsed.pop()
        command = self._parse() if self._data else None
        while command is None and self.chunks:
            chunk = self.chunks.popleft()
            self._chunks_bytes -= len(chunk)
            self._data, self._at, self._may_split = self._data[self._at :] + chunk, 0, True
            is_only_copied = self._needed > len(chunk) and len(self.chunks) < COPIED_CHUNKS_MAX
            command = self._parse()
            if not is_only_copied:
                break
        return command

    def clear(self) -> None:
        """Frees the input. The parser cannot be used afterwards."""
        self.chunks.clear()
        self._command, self._argument = None, BytesIO()

    def _parse(self) -> list[bytes] | None:
        while self._command is None:
            if self._at == len(self._data):
                self._data, self._at = b"", 0
                return None
            if self._data[self._at] != _ARRAY:
                inline = self._parse_inline()
                if inline or inline is None:
                    return inline
                continue
            begin = self._at
            count = self._number("multibulk", ANNOUNCED_ARGUMENTS_MAX)
            if count is None:
                return None
            if count > 0:
                self._bytes_max, free_arguments = self._limits()
                if self._may_split and count < MANY_ARGUMENTS and self._split_commands(begin):
                    return self.parsed.pop()
                self._room = self._bytes_max - ARGUMENT_OVERHEAD_BYTES * max(0, count - free_arguments)
                self._command, self._missing = [], count
        return self._parse_arguments(self._command)

    def _split_commands(self, begin: int) -> bool:
        """Fast path: moves complete commands, starting at `begin`, to `parsed`. Returns True if it found any."""
        data = self._data[begin : begin + SPLIT_BYTES_MAX]
        lines = data.split(b"\r\n")
        size = len(data) - len(lines.pop())
        self._may_split = False
        if size + ARGUMENT_OVERHEAD_BYTES * len(lines) > self._bytes_max:
            return False
        found, used = (len(lines) >= PIPELINE_LINES_MIN and _uniform_commands(lines)) or _leading_commands(lines)
        if not found:
            return False
        if used < len(lines):
            size -= sum(map(len, lines[used:])) + 2 * (len(lines) - used)
        found.reverse()
        self.parsed, self.last_bytes = found, 0
        self._at, self._may_split = begin + size, 2 * size > len(data)
        if self._at == len(self._data):
            self._data, self._at = b"", 0
        return True

    def _split_arguments(self, command: list[bytes]) -> None:
        """Fast path: adds complete arguments to the current command, or else clears `_may_split`."""
        data = self._data[self._at : self._at + SPLIT_BYTES_MAX]
        lines = data.split(b"\r\n", 2 * self._missing)
        size = len(data) - len(lines.pop())
        if len(lines) % 2:
            size -= len(lines.pop()) + 2
        words = lines[1::2]
        lengths = [*map(len, words)]
        words_bytes = sum(lengths)
        if not words or words_bytes > self._room or [*map(_LENGTHS.get, lines[::2])] != lengths:
            self._may_split = False
            return
        command += words
        self._at += size
        self._room -= words_bytes
        self._command_bytes += words_bytes + ARGUMENT_OVERHEAD_BYTES * len(words)
        self._missing -= len(words)

    def _parse_arguments(self, command: list[bytes]) -> list[bytes] | None:
        """Parses more arguments of the current command. Returns the command if it is complete."""
        data, size = self._data, len(self._data)
        while self._missing and self._at < size:
            if self._needed:
                self._continue_argument(command)
                continue
            if self._may_split and self._missing + len(command) >= MANY_ARGUMENTS:
                self._split_arguments(command)
                continue
            if data[self._at] != _BULK:
                raise ProtocolError(f"expected '$', got {chr(data[self._at])!r}")
            length = self._number("bulk", ANNOUNCED_BYTES_MAX)
            if length is None:
                return None
            if length < 0:
                raise ProtocolError("invalid bulk length")
            self._room -= length
            if self._room < 0:
                command = self._command = TOO_LARGE
                self._command_bytes = 0
            end = self._at + length
            if end + 2 > size or command is TOO_LARGE:
                self._needed = length + 2
                continue
            command.append(data[self._at : end])
            self._at = end + 2
            self._command_bytes += ARGUMENT_OVERHEAD_BYTES + length
            self._missing -= 1
        if self._missing:
            return None
        self.last_bytes = self._command_bytes
        self.returned_bytes += self._command_bytes
        self._command, self._command_bytes = None, 0
        return command

    def _continue_argument(self, command: list[bytes]) -> None:
        part = self._data[self._at : self._at + self._needed]
        self._at += len(part)
        self._needed -= len(part)
        self._missing -= not self._needed
        if command is not TOO_LARGE:
            self._command_bytes += self._argument.write(part)
            if not self._needed:
                # Unlike a join of the parts, `getvalue` makes no copy.
                self._argument.truncate(self._argument.tell() - 2)
                command.append(self._argument.getvalue())
                self._argument = BytesIO()
                self._command_bytes += ARGUMENT_OVERHEAD_BYTES

    def _number(self, name: str, maximum: int) -> int | None:
        """Consumes a header line and returns its number, once the line is complete."""
        end = self._data.find(b"\r\n", self._at, self._at + HEAD_BYTES_MAX)
        if end < 0:
            if len(self._data) - self._at >= HEAD_BYTES_MAX:
                raise ProtocolError(f"invalid {name} length")
            return None
        digits = self._data[self._at + 1 : end]
        if not digits.removeprefix(b"-").isdigit() or int(digits) > maximum:
            raise ProtocolError(f"invalid {name} length")
        self._at = end + 2
        return int(digits)

    def _parse_inline(self) -> list[bytes] | None:
        """Consumes an inline command and returns its words, once the line is complete."""
        end = self._data.find(b"\n", self._at, self._at + LINE_BYTES_MAX)
        begin = self._data[self._at : self._at + 5].upper()
        if begin in _HTTP_PREFIXES:
            raise ProtocolError("this port speaks the Redis protocol, not HTTP")
        if end < 0:
            if len(self._data) - self._at >= LINE_BYTES_MAX:
                raise ProtocolError("too big inline request")
            return None
        line = self._data[self._at : end].rstrip(b"\r")
        self._at = end + 1
        if b'"' not in line and b"'" not in line:
            return line.split()
        try:
            return [word.encode("latin-1") for word in shlex.split(line.decode("latin-1"))]
        except ValueError:
            raise ProtocolError("unbalanced quotes in request") from None


def _leading_commands(lines: list[bytes]) -> tuple[list[list[bytes]], int]:
    """Returns the commands before the first one that needs the normal parser, and the number of their lines."""
    found: list[list[bytes]] = []
    used, count = 0, len(lines)
    while used < count and (end := used + 1 + 2 * _COUNTS.get(lines[used], count)) <= count:
        at = used + 2
        while at < end:
            length = len(lines[at])
            if _LENGTHS.get(lines[at - 1]) != length and lines[at - 1] != b"$%d" % length:
                return found, used
            at += 2
        found.append(lines[used + 2 : end : 2])
        used = end
    return found, used


def _uniform_commands(lines: list[bytes]) -> tuple[list[list[bytes]], int] | None:
    """Like `_leading_commands`, but faster. Returns None unless many commands have the same number of arguments."""
    step = 1 + 2 * _COUNTS.get(lines[0], len(lines))
    count = len(lines) // step
    used = count * step
    # The loop below runs once per argument position, so it is only faster if the commands outnumber their lines.
    if count < step or lines[:used:step].count(lines[0]) != count:
        return None
    columns = []
    for position in range(2, step, 2):
        column = lines[position:used:step]
        if [*map(_LENGTHS.get, lines[position - 1 : used : step])] != [*map(len, column)]:
            return None
        columns.append(column)
    return [*map(list, zip(*columns, strict=True))], used
