"""A WebSocket (RFC 6455) that carries one short request at a time, in the thread of its caller.

aiohttp's client needs an event loop, and passing a call to the loop's thread takes longer than a cache hit.
The WebSocket libraries without I/O are too slow; see docs/internals/dependencies.md.

This socket detects a silent node as `WebSocketLink` does. Closing it cancels its request.
"""

from __future__ import annotations

import os
import select
import socket
import ssl
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from hashlib import sha1
from struct import pack, unpack
from traceback import walk_tb
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakSet

from .ca_file import CaFile
from .link import CONNECTION_ERRORS, DECODING_ERRORS, NodeLost, Reader
from .resets import reset_on_close
from .websocket import CHECK_SECONDS, CONNECT_SECONDS, PING_SECONDS, SILENT_SECONDS, SOCKET_ID, WebSocketLink

#: Only one request is pending, so all have the same id.
REQUEST_ID = 1
#: A request of this size always fits in the empty send buffer, so sending never waits.
REQUEST_BYTES_MAX = 16 << 10
SEND_BUFFER_BYTES = 8 * REQUEST_BYTES_MAX
#: More than a TLS record, so that no decrypted data stays behind where `poll` cannot see it.
READ_BYTES = 64 << 10

_CONTINUATION, _TEXT, _CLOSE, _PING, _PONG = 0, 1, 8, 9, 10
_FINAL = _MASKED = 0x80
_NORMAL_CLOSURE = (1000).to_bytes(2)
#: The number of further length bytes, by the length field of a frame.
_LENGTH_BYTES = {126: 2, 127: 8}
#: The server appends this text to the client's key, and returns the hash (section 1.3).
_ACCEPT_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
#: Masks must be unpredictable (section 5.3). One system call fetches this many.
_MASKS_COUNT = 256


class BlockingSocket:
    """A further connection to the server of `link`. After an exception of any method, it must be closed.

    If that server is a load balancer, the socket may lead to another node than the link.
    """

    def __init__(self, link: WebSocketLink, reader: Reader) -> None:
        self._link = link
        self.address: str = link.address
        self.cluster: str | None = link.cluster
        self._read_frame = reader.frame
        self._socket = socket.socket(socket.AF_INET6 if ":" in link.peer[0] else socket.AF_INET)
        self._wait_ms: Callable[[float], object]
        self._received = bytearray()
        self._fragments: list[bytearray] = []
        self._masks: list[bytes] = []
        #: False once the socket must get no further request.
        self.is_wanted: bool = True
        #: True if a failure of this socket shows that the link's node has failed.
        self.implicates_link: bool = False
        _sockets.add(self)

    def open(self, headers: Mapping[str, str], trust: CaFile | None) -> dict[str, Any]:
        """Connects, and returns the node's greeting. Raises `OSError`, `ValueError` or `NodeLost`."""
        link, url = self._link, urlsplit(self._link.address)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        reset_on_close(self._socket)
        self._socket.settimeout(CONNECT_SECONDS)
        self._socket.connect(link.peer)
        if url.scheme == "https":
            context = link.tls if trust is None else trust.context()
            self._socket = context.wrap_socket(self._socket, server_hostname=(url.hostname or "").rstrip("."))
        self._socket.setblocking(False)
        self._wait_ms = _waiter_of(self._socket)
        key = b64encode(os.urandom(16)).decode()
        fields = {
            **headers,
            "Host": url.netloc.rpartition("@")[2],
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": key,
        }
        request = ["GET /stream?notices=1 HTTP/1.1", *map(": ".join, fields.items()), "\r\n"]
        self._socket.sendall("\r\n".join(request).encode())
        until_s = time.monotonic() + CONNECT_SECONDS
        while b"\r\n\r\n" not in self._received and time.monotonic() < until_s:
            self._receive(CHECK_SECONDS)
        head, _, self._received = self._received.partition(b"\r\n\r\n")
        if not _is_accepted(head.decode("latin-1"), key):
            raise self._lost("the WebSocket was not accepted")
        greeting = self._wait_for_answer(SOCKET_ID, until_s)[1]
        self.implicates_link = greeting.get("node") == link.node
        return greeting

    def is_intact(self) -> bool:
        """Returns False if this idle socket was closed, which would make an outcome unknown, or its node is sick."""
        try:
            while self._wait_ms(0) and self._receive(0):
                if self._take_message() is not None:
                    return False
        except NodeLost:
            return False
        except CONNECTION_ERRORS as error:
            if self._is_foreign(error):
                raise
            return False
        return True

    def ask(self, frame: bytes, until_s: float) -> tuple[int, dict[str, Any]]:
        """Sends a frame with one request, and returns the status and the body of the response. Raises `NodeLost`."""
        try:
            self._send(_TEXT, frame)
            return self._wait_for_answer(REQUEST_ID, until_s)
        except CONNECTION_ERRORS as error:
            if self._is_foreign(error):
                raise
            raise self._broken(f"the connection broke: {error}") from None

    def close(self) -> None:
        self.is_wanted = False
        try:
            with self._socket:
                self._send(_CLOSE, _NORMAL_CLOSURE)
        except OSError as error:
            if self._is_foreign(error):
                raise

    def _wait_for_answer(self, expected_id: int, until_s: float) -> tuple[int, dict[str, Any]]:
        answer = None
        while answer is None:
            message = self._wait_for_message(until_s)
            try:
                responses = self._read_frame(message)
            except DECODING_ERRORS as error:
                raise self._broken(f"the connection broke: {error}") from error
            for number, status, body in responses:
                if number == expected_id:
                    answer = status, body
                elif "sick" in body:
                    self.is_wanted = False
                else:
                    raise self._broken("the node has rejected the frame")
        return answer

    def _wait_for_message(self, until_s: float) -> bytes:
        # Silence is a sum of timeouts, because a pause of this process says nothing about the node.
        silent_s = 0.0
        while not self._received or (message := self._take_message()) is None:
            # A response that has arrived during a pause is still read after the deadline.
            left_s = until_s - time.monotonic()
            if self._receive(CHECK_SECONDS if left_s > CHECK_SECONDS else max(left_s, 0.0)):
                silent_s = 0.0
                continue
            if left_s <= CHECK_SECONDS:
                raise NodeLost(f"{self.address} did not respond in time")
            if not self._link.is_open:
                raise self._lost("the connection was closed")
            silent_s += CHECK_SECONDS
            if silent_s >= SILENT_SECONDS:
                raise self._lost(f"the node has been silent for {SILENT_SECONDS:.0f} s")
            if silent_s >= PING_SECONDS:
                self._send(_PING, b"")
        return message

    def _send(self, opcode: int, payload: bytes) -> None:
        if not self._masks:
            self._masks += unpack("4s" * _MASKS_COUNT, os.urandom(4 * _MASKS_COUNT))
        self._socket.sendall(_frame_of(opcode, payload, self._masks.pop()))

    def _receive(self, seconds: float) -> bool:
        """Reads into the buffer. Returns False if nothing arrives in time."""
        if not self._wait_ms(1000 * seconds):
            return False
        try:
            data = self._socket.recv(READ_BYTES)
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        if not data:
            raise self._broken("the node closed the connection")
        self._received += data
        return True

    def _take_message(self) -> bytes | None:
        """Removes frames from the buffer until a message is complete. Returns None if it is still incomplete."""
        received = self._received
        while len(received) >= 2:
            first, size = received[0], received[1]
            if size & _MASKED:
                raise self._broken("the connection broke: a frame is masked")
            start = 2 + _LENGTH_BYTES.get(size, 0)
            end = start + (size if start == 2 else int.from_bytes(received[2:start]))
            if len(received) < end:
                break
            opcode, payload = first & ~_FINAL, received[start:end]
            del received[:end]
            if first == _TEXT | _FINAL:
                return bytes(payload)
            if opcode in (_TEXT, _CONTINUATION):
                self._fragments.append(payload)
                if first & _FINAL:
                    fragments, self._fragments = self._fragments, []
                    return b"".join(fragments)
            elif first == _PING | _FINAL and size < 126:
                self._send(_PONG, bytes(payload))
            elif opcode == _CLOSE:
                raise self._broken("the node closed the connection")
            elif opcode != _PONG:
                raise self._broken("the connection broke: a frame is invalid")
        return None

    def _is_foreign(self, error: Exception) -> bool:
        """Returns True if the program has raised the error to interrupt this thread. The caller must get it.

        The class shows nothing, because both the kernel and a signal handler may raise `TimeoutError`. But a handler
        adds its own frame to the traceback, and `PyThreadState_SetAsyncExc` raises an exception without arguments.
        """
        *_, (frame, _) = walk_tb(error.__traceback__)
        modules = {__name__, *(each.__module__ for each in type(self._socket).__mro__)}
        return frame.f_globals.get("__name__") not in modules or not error.args

    def _broken(self, why: str) -> NodeLost:
        # A proxy may have closed only this socket. If the node has stopped, the link is closed too.
        self.implicates_link = False
        return self._lost(why)

    def _lost(self, why: str) -> NodeLost:
        return NodeLost(f"{self.address}: {why}")


def _waiter_of(connection: socket.socket) -> Callable[[float], object]:
    """Returns a function that waits some milliseconds for data. `select` fails for a high descriptor on Unix."""
    if sys.platform == "win32":
        return lambda ms: select.select([connection], [], [], ms / 1000)[0]
    poller = select.poll()
    poller.register(connection, select.POLLIN)
    return poller.poll


def _is_accepted(head: str, key: str) -> bool:
    """Returns True if the head of the response completes the handshake for this key (section 4.1)."""
    status, *lines = head.split("\r\n")
    fields: dict[str, list[str]] = {}
    for name, _, values in (line.partition(":") for line in lines):
        fields.setdefault(name.lower(), []).extend(map(str.strip, values.split(",")))
    accept = b64encode(sha1((key + _ACCEPT_SUFFIX).encode(), usedforsecurity=False).digest()).decode()
    return (
        status.split()[:2] == ["HTTP/1.1", "101"]
        and [each.lower() for each in fields.get("upgrade", ())] == ["websocket"]
        and "upgrade" in map(str.lower, fields.get("connection", ()))
        and fields.get("sec-websocket-accept") == [accept]
        # The client has offered neither.
        and fields.keys().isdisjoint(("sec-websocket-extensions", "sec-websocket-protocol"))
    )


def _frame_of(opcode: int, payload: bytes, mask: bytes) -> bytes:
    """Returns a masked frame. The payload must be shorter than 64 KiB."""
    size = len(payload)
    masked = (int.from_bytes(payload) ^ int.from_bytes((mask * (size // 4 + 1))[:size])).to_bytes(size)
    if size < 126:
        return pack("!BB4s", opcode | _FINAL, size | _MASKED, mask) + masked
    return pack("!BBH4s", opcode | _FINAL, 126 | _MASKED, size, mask) + masked


_sockets: WeakSet[BlockingSocket] = WeakSet()


def _on_forked() -> None:
    """Closes the child's copies of the descriptors. This sends nothing, so the parent's connections stay intact."""
    for each in tuple(_sockets):
        each._socket.close()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
