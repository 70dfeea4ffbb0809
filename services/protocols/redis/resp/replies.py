"""Encodes replies in RESP2, or in RESP3 after `HELLO 3`. The Python type of a reply selects its RESP type:

bytes        bulk string
str          simple string, such as "OK"
int          integer
bool         boolean (RESP2: 1 or 0)
float        double (RESP2: bulk string)
None         null
list, dict   array, map (RESP2: flat array of keys and values)
bytearray    replies that are already encoded
Encoded      the same, in pieces
"""

from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import chain, islice
from math import isfinite
from typing import Any


class RedisError(Exception):
    """An error reply. The first word of its text is the error code, such as `ERR`."""

    @property
    def prefix(self) -> str:
        return str(self).partition(" ")[0]


class Push(list[Any]):
    """A push message. RESP2 encodes it as an array."""


class Replies(list[Any]):
    """Several separate replies to one command."""


class Unavailable(Replies):
    """Wraps one ordinary reply which tells the client that no node can serve it. The metrics count a failure."""


class Encoded(list[bytes]):
    """One reply that is already encoded, in pieces of any size."""


class Members(list[bytes]):
    """A set. RESP2 encodes it as an array."""


class Pairs(list[tuple[bytes, Any]]):
    """An array of pairs. RESP2 encodes it as one flat array."""


class ByStream(list[tuple[bytes, Any]]):
    """A map from streams to their entries. RESP2 encodes it as an array of pairs."""


class Coordinate(float):
    """A double that is printed with up to 17 digits after the decimal point, and never with an exponent."""


#: The Redis version that this server reports. Clients use it to decide which commands they can send.
REDIS_VERSION = "7.4.0"

OK = "OK"
#: The null array, which `EXEC` returns if a watched key has changed.
NO_ARRAY = object()

#: A larger reply is encoded and written in pieces, so that other tasks can run in between.
PIECE_BYTES = 256 << 10
#: `estimated_bytes` examines about this many elements, and adds this overhead for each.
SAMPLES, ELEMENT_OVERHEAD_BYTES = 2_000, 16
#: A short array has at most this many strings, each below this length. It is thus smaller than a piece.
SHORT_ITEMS_MAX, SHORT_ITEM_BYTES = 200, 1024

_BULK_HEADERS = [b"$%d" % length for length in range(SHORT_ITEM_BYTES)]
_RESP3_TYPES: dict[type, bytes] = {Push: b">", Members: b"~"}


def double_text(number: float) -> bytes:
    """Returns the shortest text that identifies the number, in the notation of Redis 7.4."""
    if not isfinite(number) or (number.is_integer() and abs(number) <= 1 << 62):
        return b"%.0f" % number
    text = repr(number)
    if 0.001 <= abs(number) < 10_000:
        return text.encode()
    exact = Decimal(text).normalize()
    last_digit_power = exact.adjusted() + 1 - len(exact.as_tuple().digits)
    return format(exact, "f" if -7 < last_digit_power < 8 else "e").encode()


def encode(reply: Any, protocol: int) -> bytes:
    return encode_short(reply, protocol) or b"".join(encode_in_pieces(reply, protocol))


def encode_short(reply: Any, protocol: int) -> bytes | None:
    """Encodes the usual replies quickly. Returns None for a long or nested reply, which needs `encode_in_pieces`."""
    if reply is OK:
        return b"+OK\r\n"
    kind = type(reply)
    if kind is int:
        return b":%d\r\n" % reply
    if kind is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply) if len(reply) < PIECE_BYTES else None
    if kind is bytearray:
        return bytes(reply) if len(reply) < PIECE_BYTES else None
    if kind is list and len(reply) <= SHORT_ITEMS_MAX:
        lines = [b"*%d" % len(reply)]
        for item in reply:
            if type(item) is not bytes or len(item) >= SHORT_ITEM_BYTES:
                return None
            lines += _BULK_HEADERS[len(item)], item
        return b"\r\n".join(lines) + b"\r\n"
    return _scalar(reply, protocol) if reply is None or kind is float else None


def encode_in_pieces(reply: Any, protocol: int) -> Iterator[bytes]:
    """Yields the encoded reply lazily. Each piece except the last has one to about two times `PIECE_BYTES`."""
    piece = bytearray()
    # The remaining items of each aggregate that has begun. A memoryview is a short slice of encoded output.
    unfinished: list[Iterator[Any]] = [iter((reply,))]
    while unfinished:
        for item in unfinished[-1]:
            if len(piece) >= PIECE_BYTES:
                yield bytes(piece)
                piece.clear()
            if type(item) is bytes and (size := len(item)) < PIECE_BYTES:
                piece += b"$%d\r\n%b\r\n" % (size, item)
            elif type(item) is memoryview:
                piece += item
            elif isinstance(item, (list, tuple, dict, bytes, bytearray)):
                header, items = _header_and_items(item, protocol)
                piece += header
                unfinished.append(iter(items))
                break
            else:
                piece += _scalar(item, protocol)
        else:
            del unfinished[-1]
    yield bytes(piece)


def estimated_bytes(reply: Any, samples: int = SAMPLES) -> int:
    """Estimates the memory of a reply from a sample of its elements."""
    if isinstance(reply, bytes | bytearray):
        return ELEMENT_OVERHEAD_BYTES + len(reply)
    if not isinstance(reply, list | tuple | dict) or not reply:
        return ELEMENT_OVERHEAD_BYTES
    # An odd step sees both the names and the values of a flat list of pairs.
    step = len(reply) // (samples + 2) | 1
    items = list(islice(reply.items(), 0, None, step)) if isinstance(reply, dict) else reply[::step]
    return sum(estimated_bytes(item, samples // len(items) or 1) for item in items) * len(reply) // len(items)


def _scalar(reply: Any, protocol: int) -> bytes:
    if reply is NO_ARRAY and protocol == 2:
        return b"*-1\r\n"
    if reply is None or reply is NO_ARRAY:
        return b"_\r\n" if protocol == 3 else b"$-1\r\n"
    if type(reply) is bool and protocol == 3:
        return b"#t\r\n" if reply else b"#f\r\n"
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    if isinstance(reply, str):
        return b"+%b\r\n" % reply.encode()
    if isinstance(reply, float):
        text = (b"%.17f" % reply).rstrip(b"0").rstrip(b".") if type(reply) is Coordinate else double_text(reply)
        return b",%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text)
    assert isinstance(reply, RedisError), f"cannot encode a {type(reply)}"
    # An error reply must not contain line breaks.
    return b"-%b\r\n" % " ".join(str(reply).split()).encode("utf-8", "replace")


def _header_and_items(reply: Any, protocol: int) -> tuple[bytes, Iterable[Any]]:
    kind, count = type(reply), len(reply)
    if kind is list:
        return b"*%d\r\n" % count, reply
    if kind is Encoded or kind is bytearray:
        return b"", _slices(reply if kind is Encoded else [reply])
    if isinstance(reply, bytes):
        return b"$%d\r\n" % count, _slices([reply, b"\r\n"])
    if isinstance(reply, Replies):
        return b"", reply
    if isinstance(reply, dict) or kind is (Pairs if protocol == 2 else ByStream):
        header = b"%%%d\r\n" % count if protocol == 3 else b"*%d\r\n" % (2 * count)
        return header, chain.from_iterable(reply.items() if isinstance(reply, dict) else reply)
    return b"%b%d\r\n" % (_RESP3_TYPES.get(kind, b"*") if protocol == 3 else b"*", count), reply


def _slices(parts: Iterable[bytes]) -> Iterator[memoryview]:
    for part in parts:
        for at in range(0, len(part), PIECE_BYTES):
            yield memoryview(part)[at : at + PIECE_BYTES]
