"""Opens the connections of one client. Deadlines, retries and failover are above this module.

Only a response with a body needs aiohttp, so most programs never import it.
"""

import asyncio
import ssl
import sys
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING
from urllib.parse import urlencode, urljoin, urlsplit

from .._runtime.system_threads import in_new_thread
from .async_socket import AsyncSocket
from .ca_file import CaFile
from .frames import Handshake, Head, request_of
from .link import SICK_HEADER, Health, OnHealth, ParseFloat, Unreachable, why_not_connected
from .tcp import connect

if TYPE_CHECKING:
    from .http import HttpLink
    from .sessions import HttpConnector

REDIRECT_STATUSES = (301, 302, 303, 307, 308)
REDIRECTS_MAX = 10


class NotUpgraded(Exception):
    """The server has responded to a WebSocket handshake, but has not accepted it."""

    def __init__(self, status: int) -> None:
        super().__init__(f"status {status}")
        self.status = status


class Connector:
    """Belongs to one event loop. The constructor needs no loop."""

    def __init__(self, trust: CaFile | None) -> None:
        self._trust = trust
        self._http: HttpConnector | None = None
        self._importing = asyncio.Lock()

    async def open_socket(self, address: str, query: Mapping[str, str], headers: Mapping[str, str]) -> AsyncSocket:
        """Opens the WebSocket `/stream`, without a timeout. Raises `Unreachable` or `NotUpgraded`."""
        handshake = Handshake()
        target = f"/stream?{urlencode(query)}".removesuffix("?")
        socket, head = await self._get(address, target, {**headers, **handshake.headers})
        if handshake.is_accepted(head):
            return socket
        socket.reset()
        raise NotUpgraded(head.status)

    async def read_readiness(self, address: str, headers: Mapping[str, str]) -> tuple[int, bool]:
        """Returns the status of `/readyz`, and True if the node is sick. Has no timeout. Raises `Unreachable`."""
        socket, head = await self._get(address, "/readyz", headers)
        socket.reset()
        return head.status, SICK_HEADER.lower() in head.fields

    async def open_http(
        self, address: str, headers: Mapping[str, str], parse_float: ParseFloat | None, on_health: OnHealth | None
    ) -> HttpLink:
        """Returns a link without a WebSocket. Raises `Unreachable` if no Mufakat node responds."""
        http = await self._with_aiohttp(address)
        return await http.open_http(address, headers, parse_float, on_health)

    async def read_health(self, address: str, headers: Mapping[str, str]) -> Health:
        """Returns the identity of a node. Raises `Unreachable`."""
        http = await self._with_aiohttp(address)
        return await http.read_health(address, headers)

    async def close(self) -> None:
        if self._http is not None:
            await self._http.close()

    async def _with_aiohttp(self, address: str) -> HttpConnector:
        if self._http is None:
            try:
                async with self._importing:
                    if "aiohttp" not in sys.modules:
                        # This import is slow, and would block the other tasks of the program.
                        await in_new_thread(lambda: import_module("aiohttp"), "mufakat imports aiohttp")
                from .sessions import HttpConnector
            except ImportError as error:
                advice = "if Mufakat was upgraded or moved, restart this program"
                raise Unreachable(f"{address}: {error}; {advice}") from error
            self._http = self._http or HttpConnector(self._trust)
        return self._http

    async def _get(self, address: str, target: str, headers: Mapping[str, str]) -> tuple[AsyncSocket, Head]:
        """Returns a new connection and the head of its response. Follows redirects. Raises `Unreachable`."""
        origin = address
        try:
            for _ in range(REDIRECTS_MAX + 1):
                socket, head = await self._send(origin, request_of(origin, target, headers))
                if head.status and (head.status not in REDIRECT_STATUSES or "location" not in head.fields):
                    return socket, head
                socket.reset()
                if not head.status:
                    raise Unreachable(f"{address} is not the client port of a node")
                url = urlsplit(urljoin(origin + target, ",".join(head.fields["location"])))
                origin, target = f"{url.scheme}://{url.netloc}", f"{url.path or '/'}?{url.query}".removesuffix("?")
                if _server_of(origin) == _server_of(address):
                    # The address may have a password for a proxy.
                    origin = address
                else:
                    headers = {name: value for name, value in headers.items() if name != "Authorization"}
        except OSError as error:
            raise Unreachable(f"{address}: {why_not_connected(error)}") from error
        except ValueError as error:
            raise Unreachable(f"{address}: {error}") from error
        raise Unreachable(f"{address} redirects more than {REDIRECTS_MAX} times")

    async def _send(self, origin: str, request: bytes) -> tuple[AsyncSocket, Head]:
        scheme, host, port = _server_of(origin)
        context = None
        if scheme not in ("http", "https") or not host:
            raise ValueError(f"it redirects to {origin}, which is no HTTP address")
        if scheme == "https":
            context = _system_context() if self._trust is None else self._trust.context()
        _, socket = await asyncio.get_running_loop().create_connection(
            AsyncSocket,
            sock=await connect(host, port),
            ssl=context,
            server_hostname=host.rstrip(".") if context else None,
        )
        try:
            return socket, await socket.get(request)
        except BaseException:
            socket.reset()
            raise


def _server_of(origin: str) -> tuple[str, str | None, int]:
    url = urlsplit(origin)
    return url.scheme, url.hostname, url.port or (443 if url.scheme == "https" else 80)


@cache
def _system_context() -> ssl.SSLContext:
    """All clients share this context, because loading the system's CAs blocks the event loop."""
    return ssl.create_default_context()
