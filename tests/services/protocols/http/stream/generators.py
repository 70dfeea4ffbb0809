"""Generates random valid and malformed input for the stream fuzzer (`frames.py`).

Each kind of input has a known expected outcome:
- `request` returns one request for a well-formed frame. The request gets its own response, even if it is invalid.
- The functions in `MALFORMED` return malformed frames, which the node must reject as a whole.
- `BROKEN` contains byte strings that violate the WebSocket protocol.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from random import Random
from struct import pack
from typing import Any

from aiohttp import WSMsgType

from mufakat_server.services.base.api.call import CREDIT_MAX
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.stream.frames import ID_MAX

#: Adding a member that never responds would cost the node its majority.
LEFT_OUT = ("admin.change_members",)
ASKED = tuple(each for each in OPERATIONS if each.name not in LEFT_OUT)
UNKNOWN = ("", "$", "$credits", "lock", "lock.aquire", "lock.acquire ", "queue.\u00e9", "x" * 5_000)

#: Nesting depths: `TOO_DEEP` exceeds the limit of a value, and `DEEP` is well within all limits.
TOO_DEEP, DEEP = 100_000, 100

VALUES: tuple[Any, ...] = (
    None, True, 0, 1, -1, 0.5, 1e308, 2**53, 2**63, -(2**63), 2**64, 10**400, "", "A", "jobs", "17", "0", "\x00",
    "\ufeff", "\U0001f512" * 64, "a" * 257, [], {}, [[]], {"key": "A"}, {"": {"": None}}, ["A"] * 500,
    [{"payload": 1}] * 100,
)  # fmt: skip
NOT_IDS = (0, -1, ID_MAX + 1, 2**64, 1.5, "1", None, True, [], {})
NOT_OPTIONS = (
    None, 5, "", [], {"credit": -1}, {"credit": CREDIT_MAX + 1}, {"credit": "1"}, {"credit": None},
    {"idempotency_key": 1}, {"credits": 1},
)  # fmt: skip


def text_of(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode()


def nested(depth: int) -> Any:
    value: Any = 0
    for _ in range(depth):
        value = [value]
    return value


# Valid frames


def request(random: Random, id: int, asked: Sequence[int]) -> list[Any]:
    """Returns a random request that must get its own response. `asked` contains earlier request ids."""
    kind = random.random()
    if kind < 0.1:
        body = {"of": random.choice((*asked, id, ID_MAX))}
        if random.random() < 0.5:
            return [id, "$cancel", body]
        return [id, "$credit", {**body, "count": random.choice((1, 10, CREDIT_MAX, CREDIT_MAX + 1, 0))}]
    if kind < 0.15:
        return [id, random.choice(UNKNOWN), random.choice(VALUES)]
    operation = random.choice(ASKED)
    if kind < 0.2:
        return [id, operation.name, random.choice(VALUES)][: random.choice((2, 3))]
    body = dict(operation.example)
    fields = operation.body.__struct_fields__
    if "queue" in fields and random.random() < 0.5:
        # Use a common queue, so that consumers receive messages.
        body["queue"] = "default"
    for _ in range(random.choice((0, 0, 1, 2)) if fields else 0):
        body[random.choice(fields)] = random.choice((*VALUES, nested(DEEP)))
    return [id, operation.name, body, options(random)]


def options(random: Random) -> dict[str, Any]:
    drawn: dict[str, Any] = {}
    if random.random() < 0.2:
        drawn["idempotency_key"] = random.choice(("a", "b", "c", "", "\u00e9", "k" * 129, None))
    if random.random() < 0.5:
        drawn["credit"] = random.choice((0, 1, 100, CREDIT_MAX))
    return drawn


def large(id: int, size: int) -> bytes:
    """Returns a frame of `size` bytes."""
    head, tail = b'[[%d,"cache.put",{"key":"large","val":"' % id, b'"}]]'
    return head + b"a" * (size - len(head) - len(tail)) + tail


# Malformed frames


def cut(random: Random, frame: list[Any]) -> bytes:
    text = text_of(frame)
    return text[: random.randrange(len(text))]


def misshapen(random: Random, frame: list[Any]) -> bytes:
    """Returns the frame with a wrong type or shape in its last request."""
    id, operation, body, options = (*frame[-1], {}, {})[:4]
    wrong = random.choice(
        (
            [random.choice(NOT_IDS), operation, body, options],
            [id, random.choice((None, 1, [], {}, True)), body],
            [id, operation, body, random.choice(NOT_OPTIONS)],
            [id, operation, body, options, None],
            [id],
            [],
            {},
            None,
            id,
            operation,
        )
    )
    return text_of([*frame[:-1], wrong])


def no_list(random: Random, frame: list[Any]) -> bytes:
    text = text_of(frame)
    return random.choice((b'{"0":%b}' % text, text[1:-1], text * 2, b"null", b"NaN", b"[NaN]", b"\x00"))


def too_deep(random: Random, frame: list[Any]) -> bytes:
    opening, closing = random.choice(((b"[", b"]"), (b'{"a":', b"}")))
    unclosed = opening * TOO_DEEP
    return random.choice(
        (unclosed, unclosed + b"0" + closing * TOO_DEEP, b'[[1,"queue.enq",{"value":%b}]]' % unclosed)
    )


def twice(random: Random, frame: list[Any]) -> bytes:
    """Returns the frame with a duplicate request id."""
    frame = [*frame, [random.choice(frame)[0], "lock.status", {"key": "A"}]]
    random.shuffle(frame)
    return text_of(frame)


def not_utf8(random: Random, frame: list[Any]) -> bytes:
    broken = random.choice((b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xf5\x80\x80\x80"))
    return text_of([*frame, [ID_MAX, "queue.enq", {"value": "?!"}]]).replace(b"?!", broken)


MALFORMED: tuple[Callable[[Random, list[Any]], bytes], ...] = (cut, misshapen, no_list, too_deep, twice, not_utf8)


def doubtful(random: Random, frame: list[Any]) -> bytes:
    """Returns a frame that may or may not be valid: it has one random byte, or a very deeply nested value."""
    if random.random() < 0.05:
        # The size of the stack decides whether the node rejects the whole frame or only this request.
        return b'[[%d,"queue.enq",{"value":%b}]]' % (ID_MAX, b"[" * TOO_DEEP + b"]" * TOO_DEEP)
    if random.random() < 0.2:
        return text_of([*frame, [ID_MAX, "cache.put", {"key": "A", "val": nested(random.randrange(DEEP, 900))}]])
    text = bytearray(text_of(frame))
    text[random.randrange(len(text))] = random.randrange(256)
    return bytes(text)


# Raw WebSocket frames


def raw(opcode: int, payload: bytes = b"", *, first: int = 0x80, length: int | None = None) -> bytes:
    """Encodes a WebSocket frame (RFC 6455, 5.2) with an all-zero mask. `first` contains the FIN and RSV bits.
    `length` overrides the declared payload length."""
    length = len(payload) if length is None else length
    if length < 126:
        said = pack("!B", 0x80 | length)
    elif length < 1 << 16:
        said = pack("!BH", 0x80 | 126, length)
    else:
        said = pack("!BQ", 0x80 | 127, length)
    return bytes((first | opcode,)) + said + bytes(4) + payload


def in_pieces(random: Random, text: bytes) -> bytes:
    """Splits a valid message into two fragments with a ping between them."""
    at = random.randrange(len(text) + 1)
    begun, ended = raw(WSMsgType.TEXT, text[:at], first=0), raw(WSMsgType.CONTINUATION, text[at:])
    return begun + raw(WSMsgType.PING, b"a") + ended


#: WebSocket protocol violations. The node must close the stream after each of them.
BROKEN: tuple[bytes, ...] = (
    *(raw(opcode) for opcode in (3, 7, 11, 15)),
    raw(WSMsgType.CONTINUATION, b"[]"),
    raw(WSMsgType.TEXT, b"[", first=0) + raw(WSMsgType.TEXT, b"]"),
    *(raw(WSMsgType.TEXT, b"[]", first=0x80 | reserved) for reserved in (0x10, 0x20, 0x40)),
    raw(WSMsgType.PING, b"a", first=0),
    raw(WSMsgType.PING, b"a" * 126),
    raw(WSMsgType.CLOSE, b"a"),
    raw(WSMsgType.CLOSE, pack("!H", 1005)),
    raw(WSMsgType.CLOSE, pack("!H", 1000) + b"\xff"),
    raw(WSMsgType.TEXT, b"[", length=1 << 63),
    raw(WSMsgType.TEXT, b"[", length=1 << 40),
    b"GET / HTTP/1.1\r\n\r\n",
)
