"""Sends pipelines of commands to one Redis server or cache node, over a blocking RESP2 connection."""

import socket
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from mufakat_server.common.settings.parsers import join_address

CONNECT_SECONDS = 5.0
#: Limit for one line of a reply. It stops the reading of a server that speaks another protocol.
LINE_BYTES_MAX = 64 << 10

Words = Sequence[bytes]


class Rejected(Exception):
    """An error reply. `Link.receive` returns it, and `Link.ask` raises it."""

    @property
    def code(self) -> str:
        return str(self).partition(" ")[0]


@dataclass(frozen=True, slots=True)
class Endpoint:
    host: str
    port: int
    tls: ssl.SSLContext | None = None
    #: The arguments of `AUTH`, if the server needs it.
    credentials: tuple[bytes, ...] = field(default=(), repr=False)

    def __str__(self) -> str:
        return join_address(self.host, self.port)


class Link:
    """One connection. All methods raise `OSError` if it fails; it cannot be used afterwards."""

    def __init__(self, endpoint: Endpoint, timeout_seconds: float) -> None:
        self.socket = socket.create_connection((endpoint.host, endpoint.port), CONNECT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if endpoint.tls is not None:
            self.socket = endpoint.tls.wrap_socket(self.socket, server_hostname=endpoint.host)
        self._input = self.socket.makefile("rb", 256 << 10)
        try:
            self.ask(*((b"AUTH", *endpoint.credentials) if endpoint.credentials else (b"PING",)))
        except OSError, Rejected:
            self.close()
            raise
        self.socket.settimeout(timeout_seconds)

    def close(self) -> None:
        self._input.close()
        self.socket.close()

    def send(self, commands: Sequence[Words]) -> None:
        parts = []
        for words in commands:
            parts.append(b"*%d\r\n" % len(words))
            parts += [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
        self.socket.sendall(b"".join(parts))

    def receive(self) -> Any:
        line = self._input.readline(LINE_BYTES_MAX)
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, text = line[:1], line[1:-2]
        if kind == b"+":
            return text
        if kind == b"-":
            return Rejected(text.decode("utf-8", "replace"))
        if kind not in b":$*" or not text.removeprefix(b"-").isdigit():
            raise ConnectionError("the server does not speak the Redis protocol")
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self.receive() for _ in range(number)]
        value = self._input.read(number)
        if self._input.read(2) != b"\r\n":
            raise ConnectionError("the server closed the connection")
        return value

    def ask(self, *words: bytes) -> Any:
        self.send([words])
        if isinstance(reply := self.receive(), Rejected):
            raise reply
        return reply
