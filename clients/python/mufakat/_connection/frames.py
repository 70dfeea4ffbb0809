"""The handshake and the frames of a WebSocket client (RFC 6455), without I/O. Both kinds of socket use them.

The WebSocket libraries without I/O are too slow; see docs/internals/dependencies.md.
"""

import os
from base64 import b64encode
from collections.abc import Mapping
from functools import cache
from hashlib import sha1
from struct import pack, unpack
from typing import NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

CONTINUATION, TEXT, CLOSE, PING, PONG = 0, 1, 8, 9, 10
NORMAL_CLOSURE = (1000).to_bytes(2)
END_OF_HEAD = b"\r\n\r\n"

type Payload = bytes | bytearray

_FINAL = _MASKED = 0x80
#: The number of further length bytes, by the length field of a frame.
_LENGTH_BYTES = {126: 2, 127: 8}
#: One system call fetches this many masks.
_MASKS_COUNT = 256
#: From this size on, four calls of `translate` mask a payload faster than one XOR of integers.
_TRANSLATED_BYTES_MIN = 400
#: The server appends this text to the client's key, and returns the hash (section 1.3).
_ACCEPT_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class InvalidFrame(ValueError):
    """The server has violated the protocol."""


class Head(NamedTuple):
    """The head of an HTTP response."""

    #: 0 if the response is not HTTP/1.
    status: int
    #: The values of each header, by its name in lower case.
    fields: dict[str, list[str]]


def request_of(address: str, target: str, headers: Mapping[str, str]) -> bytes:
    """Returns a GET request. It has `User-Agent` and `Accept`, because web application firewalls may require them.

    Raises:
        ValueError: the host name is invalid, or the address has a password although `headers` has a token.
    """
    url = urlsplit(address)
    user, _, host = url.netloc.rpartition("@")
    if not host.isascii():
        name, colon, port = host.partition(":")
        host = name.encode("idna").decode() + colon + port
    fields = {**headers, "Host": host, "User-Agent": "mufakat", "Accept": "*/*"}
    if user:
        if "Authorization" in headers:
            raise ValueError("a request cannot have both a password and a token; remove one of them")
        # A proxy may require a password.
        credentials = unquote_to_bytes(f"{url.username}:{url.password or ''}")
        fields["Authorization"] = f"Basic {b64encode(credentials).decode()}"
    return "\r\n".join([f"GET {target} HTTP/1.1", *map(": ".join, fields.items())]).encode() + END_OF_HEAD


def head_of(data: bytes | bytearray) -> Head:
    first, *lines = data.decode("latin-1").split("\r\n")
    fields: dict[str, list[str]] = {}
    for name, _, values in (line.partition(":") for line in lines):
        fields.setdefault(name.lower(), []).extend(map(str.strip, values.split(",")))
    version, status, *_ = *first.split(), "", ""
    is_http = version in ("HTTP/1.0", "HTTP/1.1") and len(status) == 3 and status.isdecimal()
    return Head(int(status) if is_http else 0, fields)


class Handshake:
    """One attempt to upgrade a connection (section 4.1)."""

    def __init__(self) -> None:
        self._key = b64encode(os.urandom(16)).decode()
        self.headers: dict[str, str] = {
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": self._key,
        }

    def is_accepted(self, head: Head) -> bool:
        status, fields = head
        accept = b64encode(sha1((self._key + _ACCEPT_SUFFIX).encode(), usedforsecurity=False).digest()).decode()
        return (
            status == 101
            and [each.lower() for each in fields.get("upgrade", ())] == ["websocket"]
            and "upgrade" in map(str.lower, fields.get("connection", ()))
            and fields.get("sec-websocket-accept") == [accept]
            # The client has offered neither.
            and fields.keys().isdisjoint(("sec-websocket-extensions", "sec-websocket-protocol"))
        )


def fill_masks(masks: list[bytes]) -> list[bytes]:
    """Adds unpredictable masks (section 5.3) to the supply of one connection, and returns that supply."""
    masks += unpack("4s" * _MASKS_COUNT, os.urandom(4 * _MASKS_COUNT))
    return masks


def frame_of(opcode: int, payload: Payload, mask: bytes) -> bytes:
    """Returns a frame. `mask` is an unused one of `fill_masks`."""
    size = len(payload)
    masked: Payload
    if size < _TRANSLATED_BYTES_MIN:
        masked = (int.from_bytes(payload) ^ int.from_bytes((mask * (size // 4 + 1))[:size])).to_bytes(size)
    else:
        masked = bytearray(payload)
        for start, byte in enumerate(mask):
            masked[start::4] = masked[start::4].translate(_xor_table(byte))
    if size < 126:
        return pack("!BB4s", opcode | _FINAL, size | _MASKED, mask) + masked
    if size < 1 << 16:
        return pack("!BBH4s", opcode | _FINAL, 126 | _MASKED, size, mask) + masked
    return pack("!BBQ4s", opcode | _FINAL, 127 | _MASKED, size, mask) + masked


@cache
def _xor_table(byte: int) -> bytes:
    return bytes(each ^ byte for each in range(256))


def take_message(received: bytearray, fragments: list[bytearray]) -> tuple[int, Payload] | None:
    """Removes frames from `received` until a message is complete. Returns its opcode and its payload, or None.

    Args:
        fragments: keeps the parts of an incomplete message between the calls.

    Raises:
        InvalidFrame: the connection cannot be used any more.
    """
    while len(received) >= 2:
        first, size = received[0], received[1]
        if size & _MASKED:
            raise InvalidFrame("a frame is masked")
        start = 2 + _LENGTH_BYTES.get(size, 0)
        end = start + (size if start == 2 else int.from_bytes(received[2:start]))
        if len(received) < end:
            break
        opcode, payload = first & ~_FINAL, received[start:end]
        del received[:end]
        if first == TEXT | _FINAL or opcode in (CLOSE, PONG) or (first == PING | _FINAL and size < 126):
            return opcode, payload
        if opcode not in (TEXT, CONTINUATION):
            raise InvalidFrame("a frame is invalid")
        fragments.append(payload)
        if first & _FINAL:
            message = b"".join(fragments)
            fragments.clear()
            return TEXT, message
    return None
