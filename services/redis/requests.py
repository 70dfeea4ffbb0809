"""Parses a client's byte stream into commands: RESP arrays of bulk strings, and inline commands.

For example, `*2 $3 GET $1 k`, with CRLF after each word, becomes `[b"GET", b"k"]`.

A client can announce a huge length in a header. So, unlike hiredis, this parser allocates memory only when the data
arrives. An oversized command is read and discarded. The client gets an error and can keep using the connection.
"""

import shlex
from functools import lru_cache

from mufakat_server.services.cache.databases import name_in

#: Memory overhead per argument: a Python object and its list slot.
ARGUMENT_OVERHEAD_BYTES = 48
#: Maximum length of an inline command.
LINE_BYTES_MAX = 64 * 1024
#: Maximum length of a header line, such as `$3`.
HEAD_BYTES_MAX = 32
#: Redis's limits. A larger announced count or length is a protocol error.
ANNOUNCED_ARGUMENTS_MAX = 1024 * 1024
ANNOUNCED_BYTES_MAX = 512 << 20

#: Placeholder for a command that was discarded because it was too large.
TOO_LARGE: list[bytes] = []

_ARRAY, _BULK = ord("*"), ord("$")
#: Lookup tables for the most common array headers and bulk string headers.
_COUNTS = {b"*%d" % count: count for count in range(1, 16)}
_LENGTHS = {b"$%d" % length: length for length in range(1024)}
#: Input with at least this many lines is probably a pipeline, so a parser for pipelines is tried first.
PIPELINE_LINES_MIN = 14
#: Line prefixes of HTTP requests. They are rejected, because a web page can make a browser send HTTP to any port.
_HTTP_PREFIXES = (b"POST ", b"GET /", b"HOST:")

#: A single `GET key` has a fast path. It is tried only for input with this prefix and at most this size.
GET_PREFIX = b"*2\r\n$3\r\n"
READ_BYTES_MAX = 512
#: Number of parsed inputs that this fast path memoizes.
READS_MAX = 16_384


class ProtocolError(Exception):
    """The input is invalid, so the start of the next command is unknown. The message is the same as in Redis."""


class Requests:
    """An incremental parser for the commands of one client. `bytes_max` limits a command, including its overhead."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        #: Commands that the fast path has parsed, in reverse order.
        self._parsed: list[list[bytes]] = []
        #: The unparsed input starts at `_at`.
        self._data = b""
        self._at = 0
        #: The received pieces of an incomplete argument. They have `_waiting` bytes in total. Parsing continues when
        #: `_needed` bytes have arrived.
        self._pieces: list[bytes] = []
        self._waiting = 0
        self._needed = 0
        #: Number of bytes of an oversized argument that have not arrived yet. They are discarded when they arrive.
        self._skipped = 0
        #: The partly parsed command. It has `_counted` bytes so far, and still lacks `_missing` arguments.
        self._command: list[bytes] | None = None
        self._counted = 0
        self._missing = 0
        #: Total bytes received. Slow-client detection uses it to check that a partial command makes progress.
        self.total_bytes = 0

    @property
    def has_input(self) -> bool:
        """True if the parser holds a partial command, or a command that `next` has not returned yet."""
        return self._command is not None or bool(self._waiting or self._parsed) or self._at < len(self._data)

    @property
    def unparsed_bytes(self) -> int:
        return self._waiting + len(self._data) - self._at

    def feed(self, data: bytes) -> None:
        self.total_bytes += len(data)
        if not self.has_input and (parsed := self._split_commands(data)):
            self._parsed = parsed
            return
        if self._skipped:
            skipped = min(self._skipped, len(data))
            self._skipped -= skipped
            data = data[skipped:]
        if not self._waiting:
            if self._at == len(self._data):
                self._data, self._at = data, 0
                return
            self._pieces = [self._data[self._at :]]
            self._waiting = len(self._pieces[0])
            self._data, self._at = b"", 0
        self._pieces.append(data)
        self._waiting += len(data)
        if self._waiting >= self._needed:
            self._data = b"".join(self._pieces)
            self._pieces, self._waiting, self._needed = [], 0, 0

    def next(self) -> list[bytes] | None:
        """Returns the next command, or None until more input arrives. Returns `TOO_LARGE` (an empty list) for a
        discarded command. Raises `ProtocolError` for invalid input."""
        if self._parsed:
            return self._parsed.pop()
        while self._command is None:
            if self._at == len(self._data):
                return None
            if self._data[self._at] != _ARRAY:
                inline = self._parse_inline()
                if inline or inline is None:
                    return inline
                continue
            count = self._number("multibulk", ANNOUNCED_ARGUMENTS_MAX)
            if count is None:
                return None
            if count > 0:
                self._command, self._counted, self._missing = [], 0, count
        return self._parse_arguments(self._command)

    def _split_commands(self, data: bytes) -> list[list[bytes]]:
        """Fast path: parses `data` by splitting it into lines. Returns the commands in reverse order.

        Returns an empty list if the normal parser is needed: a command is incomplete or long, or an argument
        contains CRLF. (The split cuts such an argument, so it is shorter than its announced length.)
        """
        lines = data.split(b"\r\n")
        if lines.pop() or len(data) + ARGUMENT_OVERHEAD_BYTES * len(lines) > self.bytes_max:
            return []
        if len(lines) >= PIPELINE_LINES_MIN and (found := _split_uniform(lines)):
            return found
        found = []
        at = 0
        while at < len(lines):
            end = at + 1 + 2 * _COUNTS.get(lines[at], len(lines))
            words = lines[at + 2 : end : 2]
            if end > len(lines) or list(map(_LENGTHS.get, lines[at + 1 : end : 2])) != list(map(len, words)):
                return []
            found.append(words)
            at = end
        found.reverse()
        return found

    def _parse_arguments(self, command: list[bytes]) -> list[bytes] | None:
        """Parses more arguments of the current command. Returns the command if it is complete."""
        while self._missing and self._at < len(self._data):
            data, at = self._data, self._at
            if data[at] != _BULK:
                raise ProtocolError(f"expected '$', got {chr(data[at])!r}")
            length = self._number("bulk", ANNOUNCED_BYTES_MAX)
            if length is None:
                return None
            if length < 0:
                raise ProtocolError("invalid bulk length")
            begin, end = self._at, self._at + length
            counted = self._counted + length + ARGUMENT_OVERHEAD_BYTES
            if counted > self.bytes_max:
                command = self._command = TOO_LARGE
                self._at = min(end + 2, len(data))
                self._skipped = end + 2 - self._at
            elif end + 2 > len(data):
                # Parse the header again when the whole argument has arrived.
                self._at, self._needed = at, end + 2 - at
                return None
            else:
                command.append(data[begin:end])
                self._at = end + 2
            self._counted = counted
            self._missing -= 1
        if self._missing or self._skipped:
            return None
        self._command = None
        return command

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


def _split_uniform(lines: list[bytes]) -> list[list[bytes]]:
    """Faster path for the typical pipeline, in which all commands have the same number of arguments."""
    step = 1 + 2 * _COUNTS.get(lines[0], len(lines))
    if len(lines) % step or lines[::step].count(lines[0]) * step != len(lines):
        return []
    columns = []
    for position in range(2, step, 2):
        column = lines[position::step]
        if list(map(_LENGTHS.get, lines[position - 1 :: step])) != list(map(len, column)):
            return []
        columns.append(column)
    found = list(map(list, zip(*columns, strict=True)))
    found.reverse()
    return found


@lru_cache(READS_MAX)
def key_of_read(data: bytes, database: int) -> str:
    """Returns the internal key name if `data` is exactly one `GET`, otherwise "". Memoized: most reads repeat."""
    requests = Requests(2 * READ_BYTES_MAX)
    requests.feed(data)
    command = requests.next()
    if requests.has_input or not command or len(command) != 2 or command[0] not in (b"GET", b"get"):
        return ""
    return name_in(database, command[1])
