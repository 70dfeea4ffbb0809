"""Opens connections to other nodes with aiohttp, so that a request that is given up never arrives later.

By default, a closed socket keeps its unsent data, and the kernel retransmits it for minutes, even after the process
has ended. An old write could then replace newer ones. So these sockets discard their data when they close.
"""

import asyncio
import socket
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from struct import pack
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.connector import Connection

#: The position of `tcpi_retransmits` in Linux's `struct tcp_info`.
_RETRANSMITS_AT = 2


def connector(
    addresses_of: Callable[[str], Awaitable[Sequence[str]]],
    prepare: Callable[[socket.socket], None] = lambda _: None,
    *,
    force_close: bool = False,
) -> aiohttp.TCPConnector:
    """Returns a connector that tries `addresses_of(host)` in order, and passes each new socket to `prepare`."""

    def new_socket(address: aiohttp.AddrInfoType) -> socket.socket:
        made = socket.socket(*address[:3])
        set_discarding(made, is_on=True)
        prepare(made)
        return made

    return aiohttp.TCPConnector(
        resolver=_Resolver(addresses_of), use_dns_cache=False, socket_factory=new_socket, force_close=force_close
    )


class AbortingResponse(aiohttp.ClientResponse):
    """Aborts its connection if the caller stops waiting. aiohttp would first write the rest of its buffer."""

    transport: asyncio.Transport | None = None

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        self.transport = connection.transport
        try:
            return await super().start(connection)
        except BaseException:
            self.abort()
            raise

    def abort(self) -> None:
        """Closes the connection, even if it is back in the session's pool."""
        if self.transport is not None:
            self.transport.abort()


class OpenedWebSocket(aiohttp.ClientWebSocketResponse):
    """Exposes the transport, and the headers of the handshake's response."""

    def __init__(self, reader: Any, writer: Any, protocol: Any, response: Any, *others: Any, **options: Any) -> None:
        super().__init__(reader, writer, protocol, response, *others, **options)
        self.transport: asyncio.Transport = writer.transport
        self.headers = response.headers


def set_discarding(connection: Any, *, is_on: bool) -> None:
    """Decides whether closing the socket discards its unsent data and resets the connection."""
    # The socket may already be closed. uvloop then raises ValueError.
    with suppress(OSError, ValueError):
        if connection is not None:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, pack("ii", is_on, 0))


def is_retransmitting(connection: Any) -> bool:
    """Returns True if the oldest unacknowledged data of a socket has timed out. A link that is only slow, or a
    receiver that is only busy, does not cause that. Returns False if the system does not tell."""
    if sys.platform == "linux" and connection is not None and connection.fileno() >= 0:
        with suppress(OSError):
            return bool(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[_RETRANSMITS_AT])
    return False


class _Resolver(AbstractResolver):
    def __init__(self, addresses_of: Callable[[str], Awaitable[Sequence[str]]]) -> None:
        self._addresses_of = addresses_of

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=socket.AF_INET6 if ":" in address else socket.AF_INET,
                proto=socket.IPPROTO_TCP,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
            for address in await self._addresses_of(host)
        ]

    async def close(self) -> None:
        """The owner of the lookups ends them."""
