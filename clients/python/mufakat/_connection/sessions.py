"""Creates the HTTP sessions of a client, with their connection pools and name lookups."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from functools import partial
from typing import Any, cast

from aiohttp import ClientRequest, ClientSession, ThreadedResolver

from .._system_threads import has_greenlets, in_new_thread, original
from .ca_file import CaFile
from .resets import ResettingConnector, ResettingResponse, ResettingWebSocket

#: Maximum number of connections for requests that a node answers at once.
CONNECTIONS_MAX = 100
#: The event loop of the sync client can watch 512 sockets on Windows.
WINDOWS_POLLS_MAX = 384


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
