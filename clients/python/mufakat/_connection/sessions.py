"""Creates the aiohttp sessions for plain HTTP, with their connection pools. `connector` imports this module late."""

import asyncio
import sys
from collections.abc import Mapping
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast
from weakref import WeakSet

from aiohttp import ClientRequest, ClientResponse, ClientSession, TCPConnector, ThreadedResolver

from .ca_file import CaFile
from .http import HttpLink, Sessions, read_health
from .link import Health, OnHealth, ParseFloat
from .tcp import end_with_reset, look_up

if TYPE_CHECKING:
    from aiohttp.client_proto import ResponseHandler
    from aiohttp.connector import Connection

#: Maximum number of connections for requests that a node answers at once.
CONNECTIONS_MAX = 100
#: The event loop of the sync client can watch 512 sockets on Windows.
WINDOWS_POLLS_MAX = 384


class HttpConnector:
    """The part of `Connector` that needs aiohttp."""

    def __init__(self, trust: CaFile | None) -> None:
        self._trust = trust
        self._opened: ClientSession | None = None
        #: Plain HTTP has further pools, so that renewals and acks never wait for a connection behind long polls.
        self._http: Sessions | None = None

    @property
    def _session(self) -> ClientSession:
        self._opened = self._opened or open_session(self._trust)
        return self._opened

    async def open_http(
        self, address: str, headers: Mapping[str, str], parse_float: ParseFloat | None, on_health: OnHealth | None
    ) -> HttpLink:
        if (sessions := self._http) is None:
            sessions = Sessions(self._session, open_session(self._trust), open_polling_session(self._trust))
            self._http = sessions
        return HttpLink(sessions, address, headers, await self.read_health(address, headers), parse_float, on_health)

    async def read_health(self, address: str, headers: Mapping[str, str]) -> Health:
        return await read_health(self._session, address, headers)

    async def close(self) -> None:
        sessions = self._opened, *(() if self._http is None else (self._http.quick, self._http.polling))
        self._opened = self._http = None
        for session in filter(None, sessions):
            await session.close()


def open_session(trust: CaFile | None, connections_max: int = CONNECTIONS_MAX) -> ClientSession:
    """Returns an HTTP session without a DNS cache, because a node may move to another IP address."""
    # The resolver calls only these two methods of its event loop.
    lookups = SimpleNamespace(**{name: partial(look_up, name) for name in ("getaddrinfo", "getnameinfo")})
    resolver = ThreadedResolver(cast(asyncio.AbstractEventLoop, lookups))
    return ClientSession(
        connector=_ResettingConnector(ttl_dns_cache=0, limit=connections_max, resolver=resolver),
        request_class=ClientRequest if trust is None else _trusting(trust),
        response_class=_ResettingResponse,
    )


def _trusting(trust: CaFile) -> type[ClientRequest]:
    """Returns a class of requests that use the current CAs. A connector would keep its first SSL context."""

    class Request(ClientRequest):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            options["ssl"] = trust.context()
            super().__init__(*arguments, **options)

    return Request


def open_polling_session(trust: CaFile | None) -> ClientSession:
    """Returns a session for requests that wait. It leaves half of the file descriptors to the program."""
    if sys.platform == "win32":
        return open_session(trust, WINDOWS_POLLS_MAX)
    import resource

    files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return open_session(trust, 0 if files_max == resource.RLIM_INFINITY else files_max // 2)


class _ResettingConnector(TCPConnector):
    """Ends its connections with a reset, for the reason in `tcp`."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._protocols: WeakSet[ResponseHandler] = WeakSet()

    async def connect(self, *arguments: Any, **options: Any) -> Connection:
        connection = await super().connect(*arguments, **options)
        protocol, transport = connection.protocol, connection.transport
        if protocol is not None and transport is not None and protocol not in self._protocols:
            self._protocols.add(protocol)
            end_with_reset(protocol, transport)
        return connection

    def close(self, **options: Any) -> Any:
        for protocol in tuple(self._protocols):
            if protocol.transport is not None:
                protocol.transport.abort()
        return super().close(**options)


class _ResettingResponse(ClientResponse):
    """aiohttp closes a response if its request fails or is cancelled. It releases one that has ended normally."""

    def close(self) -> None:
        # Closing the transport would first write its buffer, and wait for the end of TLS.
        if self.connection is not None and self.connection.transport is not None:
            self.connection.transport.abort()
        super().close()
