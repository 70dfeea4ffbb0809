"""The parts that both relays share. A node relays streams (`stream.relay`) and HTTP requests (`request_relay`)."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ssl import SSLContext

import msgspec
from aiohttp import ClientConnectionError, ClientSession, ClientTimeout, hdrs, web

from mufakat_server.common.net import outgoing
from mufakat_server.common.net.tls import Tls
from mufakat_server.services.base.api.advertising import site_for
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext

from .client_addresses import AUTHORITY_HEADER, CLIENT_HEADER, authority_of, client_address, signed

#: A node relays a request for a group that it does not host if the path begins with this prefix.
RELAY_PREFIX = "/relay"

#: Timeout for connecting to the target node.
CONNECT_SECONDS_MAX = 2.0
#: A longer response to a check is not from a node.
ANSWER_BYTES_MAX = 64 << 10


class _Answer(msgspec.Struct):
    """The response to `/health`, `/readyz` or `/status`. A success has the node's id, and an error has a reason."""

    ok: bool
    id: str = ""
    reason: str = ""
    cluster: str | None = None
    groups: dict[str, object] = {}
    site: dict[str, list[str]] = {}


def sendable(text: str) -> str:
    """Replaces the bytes of a received header that are not UTF-8, so that an invalid value stays invalid.
    aiohttp would omit them, which turns the value into another valid key, token or number."""
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


class Relaying:
    """Limits a node's relays to `count_max` at a time. `tls` is the TLS configuration of the client ports."""

    def __init__(self, count_max: int, context: NodeContext, tls: Tls | None) -> None:
        self._count_max = count_max
        self._count = 0
        settings = self._settings = context.settings
        self._host_state = context.host_state
        self._tls = tls
        #: Set at shutdown, to end all relays.
        self.leaving = asyncio.Event()
        #: The URL schemes to try, in order.
        self.schemes = ("http",) if tls is None else ("https", "http") if settings.tls_optional else ("https",)

    @property
    def trust(self) -> SSLContext | bool:
        """The value of aiohttp's argument `ssl`."""
        return True if self._tls is None else self._tls.client

    @contextmanager
    def counted(self, target: str) -> Iterator[None]:
        """Counts one relay to `target`, a node or a group. Raises `ApiError` (429) if there are too many."""
        if self._count >= self._count_max:
            detail = f"This node already relays {self._count} connections; connect to `{target}` directly."
            raise refused("overloaded", detail)
        self._count += 1
        try:
            yield
        finally:
            self._count -= 1

    def session(self) -> ClientSession:
        """Returns the session for one relay. It has no timeout, because a request may wait for an hour."""
        return ClientSession(
            connector=outgoing.connector(self._host_state.lookups.current),
            timeout=ClientTimeout(),
            response_class=outgoing.AbortingResponse,
            ws_response_class=outgoing.OpenedWebSocket,
        )

    async def check_node(
        self, session: ClientSession, origin: str, request: web.Request, *, node: str = "", group: str = ""
    ) -> None:
        """Checks that `origin` leads to this cluster, and to the `node` or a node of the `group`.

        Call this before relaying `request`, because another node or program may have taken the address of a stopped
        node. The session then uses the same connection. Only TLS detects a program that imitates a node.

        Raises:
            ClientError: the server is unreachable, or is not the wanted node.
        """
        _, health = await self.ask(session, f"{origin}/health")
        if (node and health.id not in ("", node)) or (group and health.groups and group not in health.groups):
            raise ClientConnectionError(f"{origin} is another node")
        own_cluster = self._host_state.reported_cluster_id
        is_other = own_cluster and health.cluster not in (None, own_cluster)
        if is_other and not await self._lists_this_group(session, origin, request, health):
            raise ClientConnectionError(f"{origin} belongs to another cluster")

    async def _lists_this_group(
        self, session: ClientSession, origin: str, request: web.Request, its: _Answer
    ) -> bool:
        """Groups with different cluster ids belong together if they list each other. Clients use the same rule."""
        settings, headers = self._settings, self.headers(request)
        if its.groups.keys() & settings.groups:
            return False
        _, status = await self.ask(session, f"{origin}/status", headers)
        site = site_for(settings, headers[AUTHORITY_HEADER])
        return any(set(site[group]) & set(status.site.get(group, ())) for group in settings.groups)

    async def ask(
        self, session: ClientSession, url: str, headers: dict[str, str] | None = None
    ) -> tuple[int, _Answer]:
        """Returns a node's response to a GET. Raises ClientError if the server does not respond like a node."""
        async with session.get(url, headers=headers, ssl=self.trust, allow_redirects=False) as response:
            body = b""
            while part := await response.content.read(ANSWER_BYTES_MAX - len(body)):
                body += part
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            answer = msgspec.json.decode(body, type=_Answer)
            if answer.id or answer.reason:
                return response.status, answer
        raise ClientConnectionError(f"{url} is not from a node")

    def headers(self, request: web.Request) -> dict[str, str]:
        """Returns the headers that describe the client. The target node checks the client's token again."""
        client = client_address(request, self._settings) or ""
        headers: dict[str, str] = {
            CLIENT_HEADER: signed(client, self._settings.cluster_secret),
            AUTHORITY_HEADER: authority_of(request.headers, request.transport, self._settings),
            # The target node shows this text in its list of connections.
            hdrs.USER_AGENT: f"relayed for {client}",
        }
        if hdrs.AUTHORIZATION in request.headers:
            headers[hdrs.AUTHORIZATION] = sendable(request.headers[hdrs.AUTHORIZATION])
        return headers
