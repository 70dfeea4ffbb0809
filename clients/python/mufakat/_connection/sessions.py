"""Connects with aiohttp. Creates the HTTP sessions of a client, with their connection pools and name lookups."""

import asyncio
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from aiohttp import (
    ClientError,
    ClientRequest,
    ClientSession,
    ClientWSTimeout,
    ThreadedResolver,
    WSServerHandshakeError,
)

from .._runtime.system_threads import has_greenlets, in_new_thread, original
from .ca_file import CaFile
from .connector import CLOSE_SECONDS, NotUpgraded, Socket
from .http import HttpLink, Sessions, read_health
from .link import SICK_HEADER, Health, OnHealth, ParseFloat, Unreachable, why
from .resets import ResettingConnector, ResettingResponse, ResettingWebSocket

#: Maximum number of connections for requests that a node answers at once.
CONNECTIONS_MAX = 100
#: The event loop of the sync client can watch 512 sockets on Windows.
WINDOWS_POLLS_MAX = 384


class HttpConnector:
    """A `Connector` that uses aiohttp."""

    def __init__(self, trust: CaFile | None) -> None:
        self._trust = trust
        self._opened: ClientSession | None = None
        #: Plain HTTP has further pools, so that renewals and acks never wait for a connection behind long polls.
        self._http: Sessions | None = None

    @property
    def _session(self) -> ClientSession:
        self._opened = self._opened or open_session(self._trust)
        return self._opened

    async def open_socket(self, address: str, query: Mapping[str, str], headers: Mapping[str, str]) -> Socket:
        try:
            socket = await self._session.ws_connect(
                f"{address}/stream",
                params=query,
                headers=headers,
                autoping=False,
                compress=0,
                max_msg_size=0,
                timeout=ClientWSTimeout(ws_close=CLOSE_SECONDS),
            )
        except WSServerHandshakeError as error:
            raise NotUpgraded(error.status) from error
        except (OSError, ClientError) as error:
            raise Unreachable(f"{address}: {why(error)}") from error
        return cast(ResettingWebSocket, socket)

    async def open_http(
        self, address: str, headers: Mapping[str, str], parse_float: ParseFloat | None, on_health: OnHealth | None
    ) -> HttpLink:
        if (sessions := self._http) is None:
            sessions = Sessions(self._session, open_session(self._trust), open_polling_session(self._trust))
            self._http = sessions
        return HttpLink(sessions, address, headers, await self.read_health(address, headers), parse_float, on_health)

    async def read_health(self, address: str, headers: Mapping[str, str]) -> Health:
        return await read_health(self._session, address, headers)

    async def read_readiness(self, address: str, headers: Mapping[str, str]) -> tuple[int, bool]:
        try:
            async with self._session.get(f"{address}/readyz", headers=headers) as response:
                return response.status, SICK_HEADER in response.headers
        except (OSError, ClientError) as error:
            raise Unreachable(f"{address}: {why(error)}") from error

    async def close(self) -> None:
        sessions = self._opened, *(() if self._http is None else (self._http.quick, self._http.polling))
        self._opened = self._http = None
        for session in filter(None, sessions):
            await session.close()


def open_session(trust: CaFile | None, connections_max: int = CONNECTIONS_MAX) -> ClientSession:
    """Returns an HTTP session without a DNS cache, because a node may move to another IP address."""
    resolver = ThreadedResolver(cast(asyncio.AbstractEventLoop, _Lookups()))
    return ClientSession(
        connector=ResettingConnector(ttl_dns_cache=0, limit=connections_max, resolver=resolver),
        request_class=ClientRequest if trust is None else _trusting(trust),
        response_class=ResettingResponse,
        ws_response_class=ResettingWebSocket,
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


class _Lookups:
    """The methods of the event loop that `ThreadedResolver` calls. They also work without the loop's thread pool.
    That pool rejects all work after the main thread has returned, and gevent turns its threads into greenlets."""

    async def getaddrinfo(self, *arguments: Any, **options: Any) -> Any:
        return await _look_up("getaddrinfo", *arguments, **options)

    async def getnameinfo(self, *arguments: Any) -> Any:
        return await _look_up("getnameinfo", *arguments)


async def _look_up(function: str, *arguments: Any, **options: Any) -> Any:
    if not has_greenlets():
        with suppress(RuntimeError):
            return await getattr(asyncio.get_running_loop(), function)(*arguments, **options)
    return await in_new_thread(partial(original("socket", function), *arguments, **options), "mufakat finds a host")
