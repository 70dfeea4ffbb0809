"""A WebSocket (RFC 6455) that carries one short request at a time, in the thread of its caller.

`AsyncSocket` needs an event loop, and passing a call to the loop's thread takes longer than a cache hit.

This socket detects a silent node as `WebSocketLink` does. Closing it cancels its request.
"""

import os
import select
import socket
import ssl
import sys
import time
from collections.abc import Callable, Mapping
from traceback import walk_tb
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakSet

from .ca_file import CaFile
from .frames import (
    CLOSE,
    END_OF_HEAD,
    NORMAL_CLOSURE,
    PING,
    PONG,
    TEXT,
    Handshake,
    InvalidFrame,
    Payload,
    fill_masks,
    frame_of,
    head_of,
    request_of,
    take_message,
)
from .link import CONNECT_SECONDS, CONNECTION_ERRORS, DECODING_ERRORS, NodeLost, Reader
from .tcp import reset_on_close
from .websocket import CHECK_SECONDS, PING_SECONDS, SILENT_SECONDS, SOCKET_ID, WebSocketLink

#: Only one request is pending, so all have the same id.
REQUEST_ID = 1
#: A request of this size always fits in the empty send buffer, so sending never waits.
REQUEST_BYTES_MAX = 16 << 10
SEND_BUFFER_BYTES = 8 * REQUEST_BYTES_MAX
#: More than a TLS record, so that no decrypted data stays behind where `poll` cannot see it.
READ_BYTES = 64 << 10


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
        handshake = Handshake()
        self._socket.sendall(request_of(link.address, "/stream?notices=1", {**headers, **handshake.headers}))
        until_s = time.monotonic() + CONNECT_SECONDS
        while END_OF_HEAD not in self._received and time.monotonic() < until_s:
            self._receive(CHECK_SECONDS)
        head, _, self._received = self._received.partition(END_OF_HEAD)
        if not handshake.is_accepted(head_of(head)):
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
            self._send(TEXT, frame)
            return self._wait_for_answer(REQUEST_ID, until_s)
        except CONNECTION_ERRORS as error:
            if self._is_foreign(error):
                raise
            raise self._broken(f"the connection broke: {error}") from None

    def close(self) -> None:
        self.is_wanted = False
        try:
            with self._socket:
                self._send(CLOSE, NORMAL_CLOSURE)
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

    def _wait_for_message(self, until_s: float) -> Payload:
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
                self._send(PING, b"")
        return message

    def _send(self, opcode: int, payload: Payload) -> None:
        self._socket.sendall(frame_of(opcode, payload, (self._masks or fill_masks(self._masks)).pop()))

    def _receive(self, seconds: float) -> bool:
        """Reads into the buffer. Returns False if nothing arrives in time."""
        if not self._wait_ms(1000 * seconds):
            return False
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError, ssl.SSLWantReadError:
            return True
        if not data:
            raise self._broken("the node closed the connection")
        self._received += data
        return True

    def _take_message(self) -> Payload | None:
        """Removes frames from the buffer until a message is complete. Returns None if it is still incomplete."""
        try:
            while (message := take_message(self._received, self._fragments)) is not None:
                opcode, payload = message
                if opcode == TEXT:
                    return payload
                if opcode == PING:
                    self._send(PONG, payload)
                elif opcode == CLOSE:
                    raise self._broken("the node closed the connection")
        except InvalidFrame as error:
            raise self._broken(f"the connection broke: {error}") from None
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


_sockets: WeakSet[BlockingSocket] = WeakSet()


def _on_forked() -> None:
    """Closes the child's copies of the descriptors. This sends nothing, so the parent's connections stay intact."""
    for each in tuple(_sockets):
        each._socket.close()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
