"""Encodes replies in RESP2, or in RESP3 after `HELLO 3`. The Python type of a reply selects its RESP type:

    bytes        bulk string
    str          simple string, such as "OK"
    int          integer
    bool         boolean (RESP2: 1 or 0)
    float        double (RESP2: bulk string)
    None         null
    list, dict   array, map (RESP2: flat array of keys and values)
    bytearray    replies that are already encoded
"""

from collections.abc import Sequence
from itertools import chain
from typing import Any


class RedisError(Exception):
    """An error reply. The first word of its text is the error code, such as `ERR`."""


class Push(list[Any]):
    """A push message. RESP2 encodes it as an array."""


class Replies(list[Any]):
    """Several separate replies to one command."""


class Unavailable(Replies):
    """Wraps one ordinary reply which tells the client that no node can serve it. The metrics count a failure."""


class Members(list[bytes]):
    """A set. RESP2 encodes it as an array."""


class Pairs(list[tuple[bytes, Any]]):
    """An array of pairs. RESP2 encodes it as one flat array."""


class ByStream(list[tuple[bytes, Any]]):
    """A map from streams to their entries. RESP2 encodes it as an array of pairs."""


#: The Redis version that this server reports. Clients use it to decide which commands they can send.
REDIS_VERSION = "7.4.0"

OK = "OK"
#: The null array, which `EXEC` returns if a watched key has changed.
NO_ARRAY = object()

_RESP3_TYPES: dict[type, bytes] = {Push: b">", Members: b"~"}


def double_text(number: float) -> bytes:
    return b"%.17g" % number


def encode(reply: Any, protocol: int) -> bytes:
    if type(reply) is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if reply is OK:
        return b"+OK\r\n"
    if type(reply) is int:
        return b":%d\r\n" % reply
    parts: list[bytes] = []
    _write(parts, reply, protocol)
    return b"".join(parts)


def _write(parts: list[bytes], reply: Any, protocol: int) -> None:
    if isinstance(reply, bytes):
        parts.append(b"$%d\r\n%b\r\n" % (len(reply), reply))
    elif reply is NO_ARRAY and protocol == 2:
        parts.append(b"*-1\r\n")
    elif reply is None or reply is NO_ARRAY:
        parts.append(b"_\r\n" if protocol == 3 else b"$-1\r\n")
    elif isinstance(reply, bool):
        parts.append((b"#t\r\n" if reply else b"#f\r\n") if protocol == 3 else b":%d\r\n" % reply)
    elif isinstance(reply, int):
        parts.append(b":%d\r\n" % reply)
    elif isinstance(reply, str):
        parts.append(b"+%b\r\n" % reply.encode())
    elif isinstance(reply, float):
        text = double_text(reply)
        parts.append(b",%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text))
    elif isinstance(reply, Replies):
        for each in reply:
            _write(parts, each, protocol)
    elif isinstance(reply, RedisError):
        # An error reply must not contain line breaks.
        parts.append(b"-%b\r\n" % " ".join(str(reply).split()).encode("utf-8", "replace"))
    elif isinstance(reply, bytearray):
        parts.append(bytes(reply))
    else:
        _write_aggregate(parts, reply, protocol)


def _write_aggregate(parts: list[bytes], reply: Any, protocol: int) -> None:
    assert isinstance(reply, list | tuple | dict), f"cannot encode a {type(reply)}"
    kind = type(reply)
    items: Sequence[Any]
    if isinstance(reply, dict):
        items = [*chain.from_iterable(reply.items())]
    else:
        items = [*chain.from_iterable(reply)] if kind is (Pairs if protocol == 2 else ByStream) else reply
    if protocol == 3 and (isinstance(reply, dict) or kind is ByStream):
        parts.append(b"%%%d\r\n" % len(reply))
    else:
        parts.append(b"%b%d\r\n" % (_RESP3_TYPES.get(kind, b"*") if protocol == 3 else b"*", len(items)))
    for each in items:
        if type(each) is bytes:
            parts.append(b"$%d\r\n%b\r\n" % (len(each), each))
        else:
            _write(parts, each, protocol)
