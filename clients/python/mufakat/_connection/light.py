"""Connects without aiohttp, whose import takes longer than all the rest of a `mufakat` command.

This module handles the ordinary cases: an accepted WebSocket, an error status, and a connection that fails with a
system error. For anything else, such as a redirect or plain HTTP, it imports aiohttp and lets that start again.

A command may run for weeks, and an upgrade may replace or remove its files in that time. So a long command imports
aiohttp before it needs it.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from threading import Thread
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple
from urllib.parse import urlencode, urlsplit

from .ca_file import CaFile
from .connector import CLOSE_SECONDS, Connector, NotUpgraded, Socket
from .frames import CLOSE, END_OF_HEAD, NORMAL_CLOSURE, Handshake, Head, frame_of, head_of, request_of, take_message
from .link import CONNECTION_ERRORS, SICK_HEADER, Health, OnHealth, ParseFloat, Unreachable, why_not_connected
from .tcp import reset_on_close

if TYPE_CHECKING:
    from .http import HttpLink

#: If a host has several IP addresses, the next one is tried after this time (RFC 8305).
NEXT_ADDRESS_SECONDS = 0.25
READ_BYTES = 256 << 10
#: A command that is still connected after this time imports aiohttp.
LOAD_AFTER_SECONDS = 10.0


class _Message(NamedTuple):
    type: int
    data: bytes


class LightSocket:
    """A `Socket` on asyncio's streams."""

    errors: ClassVar[tuple[type[Exception], ...]] = CONNECTION_ERRORS

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._received = bytearray()
        self._fragments: list[bytearray] = []
        #: `close` reads while the link's task may still read.
        self._reading = asyncio.Lock()
        self._has_ended = False

    async def get(self, request: bytes) -> Head:
        """Sends an HTTP request, and reads the head of its response. The status is 0 if there is none."""
        self._writer.write(request)
        try:
            return head_of(await self._reader.readuntil(END_OF_HEAD))
        except OSError, EOFError, asyncio.LimitOverrunError:
            return Head(0, {})

    async def receive(self) -> _Message:
        async with self._reading:
            while not self._has_ended:
                if (message := take_message(self._received, self._fragments)) is None:
                    data = b""
                    with suppress(OSError):
                        data = await self._reader.read(READ_BYTES)
                    self._received += data
                    self._has_ended = not data
                elif message[0] == CLOSE:
                    self._has_ended = True
                else:
                    return _Message(*message)
        return _Message(CLOSE, b"")

    async def send_frame(self, message: bytes, opcode: int) -> None:
        if self._writer.is_closing():
            raise ConnectionResetError("the connection is closed")
        self._writer.write(frame_of(opcode, message, os.urandom(4)))
        await self._writer.drain()

    async def close(self) -> None:
        try:
            with suppress(*self.errors, ValueError):
                async with asyncio.timeout(CLOSE_SECONDS):
                    await self.send_frame(NORMAL_CLOSURE, CLOSE)
                    while not self._has_ended:
                        await self.receive()
        finally:
            self.reset()

    def reset(self) -> None:
        self._writer.transport.abort()

    def get_extra_info(self, name: str) -> Any:
        # A TLS transport that has lost its connection raises this error.
        with suppress(AttributeError):
            return self._writer.get_extra_info(name)


def _load() -> type[Connector] | ImportError:
    try:
        from .sessions import HttpConnector
    except ImportError as error:
        return error
    return HttpConnector


class LightConnector:
    """A `Connector` for a process that does not fork, and that may import a module while its event loop runs."""

    def __init__(self, trust: CaFile | None) -> None:
        self._trust = trust
        self._full: Connector | None = None
        self._loading: asyncio.TimerHandle | None = None

    async def open_socket(self, address: str, query: Mapping[str, str], headers: Mapping[str, str]) -> Socket:
        if self._loading is None:
            # The import gets a thread, because it would delay the renewal of a lock.
            self._loading = asyncio.get_running_loop().call_later(LOAD_AFTER_SECONDS, Thread(target=_load).start)
        handshake = Handshake()
        target = f"/stream?{urlencode(query)}".removesuffix("?")
        if found := await self._get(address, target, {**headers, **handshake.headers}):
            socket, head = found
            if handshake.is_accepted(head):
                return socket
            socket.reset()
            raise NotUpgraded(head.status)
        return await self._with_aiohttp(address).open_socket(address, query, headers)

    async def read_readiness(self, address: str, headers: Mapping[str, str]) -> tuple[int, bool]:
        if found := await self._get(address, "/readyz", headers):
            socket, head = found
            socket.reset()
            return head.status, SICK_HEADER.lower() in head.fields
        return await self._with_aiohttp(address).read_readiness(address, headers)

    async def open_http(
        self, address: str, headers: Mapping[str, str], parse_float: ParseFloat | None, on_health: OnHealth | None
    ) -> HttpLink:
        return await self._with_aiohttp(address).open_http(address, headers, parse_float, on_health)

    async def read_health(self, address: str, headers: Mapping[str, str]) -> Health:
        return await self._with_aiohttp(address).read_health(address, headers)

    async def close(self) -> None:
        if self._loading is not None:
            self._loading.cancel()
        if self._full is not None:
            await self._full.close()

    def _with_aiohttp(self, address: str) -> Connector:
        if self._full is None:
            if isinstance(loaded := _load(), ImportError):
                raise Unreachable(f"{address}: {loaded}; if Mufakat was upgraded or moved, restart this command")
            self._full = loaded(self._trust)
        return self._full

    async def _get(self, address: str, target: str, headers: Mapping[str, str]) -> tuple[LightSocket, Head] | None:
        """Returns a new connection and the head of its response, or None for a case that aiohttp must handle."""
        # An address may have a password for a proxy, or a name that needs IDNA.
        if "@" in address or not address.isascii() or (socket := await self._connect(address)) is None:
            return None
        try:
            head = await socket.get(request_of(address, target, headers))
        except BaseException:
            socket.reset()
            raise
        if head.status in (101, 200) or head.status >= 400:
            return socket, head
        socket.reset()
        return None

    async def _connect(self, address: str) -> LightSocket | None:
        url = urlsplit(address)
        tls: dict[str, Any] = {}
        if url.scheme == "https":
            context = self._system_context if self._trust is None else self._trust.context()
            tls = {"ssl": context, "server_hostname": (url.hostname or "").rstrip(".")}
        try:
            reader, writer = await asyncio.open_connection(
                url.hostname, url.port or (443 if tls else 80), happy_eyeballs_delay=NEXT_ADDRESS_SECONDS, **tls
            )
        except OSError as error:
            # For example, asyncio has merged the errors of several IP addresses into one text.
            if error.errno is None:
                return None
            raise Unreachable(f"{address}: {why_not_connected(error)}") from error
        except UnicodeError:
            return None
        reset_on_close(writer.get_extra_info("socket"))
        return LightSocket(reader, writer)

    @cached_property
    def _system_context(self) -> ssl.SSLContext:
        return ssl.create_default_context()
