"""A minimal protocol for tests of listening sockets."""

import asyncio
from types import SimpleNamespace
from typing import Any


class Greeter(asyncio.Protocol):
    """Echoes the first data with a prefix, then closes the connection."""

    def __init__(self, word: bytes) -> None:
        self._word = word

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._transport.write(self._word + b" " + data)
        self._transport.close()


class Greeters:
    """A minimal listener for `listen_to`."""

    limits = SimpleNamespace(body_timeout_s=1.0)

    def __init__(self) -> None:
        self.refused: list[str] = []
        self.count_refused = self.refused.append

    def __call__(self) -> Greeter:
        return Greeter(b"served")

    def unencrypted(self) -> Greeter:
        return Greeter(b"use TLS")
