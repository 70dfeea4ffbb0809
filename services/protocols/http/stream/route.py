"""Handles `GET /stream`, which opens a stream: a WebSocket (RFC 6455) that carries many requests.

`?node=b` relays the stream to node b, and `?node=b&via=a` relays it through a to b
(`services.protocols.http.stream.relay`). `services.protocols.http.guard` has already checked the `Host`, `Origin` and
token of the handshake. This module checks for each request that the token's role allows the operation.
"""

import asyncio
from collections.abc import Mapping

from aiohttp import hdrs, web
from msgspec import Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.net.http_connection import usage_of
from mufakat_server.common.net.listener import is_crowded
from mufakat_server.common.settings.tokens import Token
from mufakat_server.services.base.api.access import check_role
from mufakat_server.services.base.api.advertising import site_for
from mufakat_server.services.base.api.audit import AuditEntry
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import Kind, Operation
from mufakat_server.services.base.api.other_nodes import elsewhere, nodes_of
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.cache.request_limits import body_bytes_of

from ..client_addresses import client_address
from ..guard import token_of
from ..relaying import Relaying
from ..sickness import NOTICES_PARAMETER, sick_cause
from .intake import ENVELOPE_BYTES_MAX
from .outbox import UNREAD_BYTES_MAX
from .relay import Hop, Relays
from .stream import CLOSE_SECONDS_MAX, REQUESTS_MAX, Stream
from .waiting import WAITING_MAX

PATH = "/stream"
#: A browser may pass its token by offering it as a WebSocket subprotocol. The browser then requires the server to
#: select one of the offered subprotocols. So it also offers this name, which the node selects.
SUBPROTOCOL = "mufakat"


class StreamLimits(Struct):
    """The limits of one stream."""

    #: Maximum number of requests in progress, without the waiting ones.
    requests: int
    #: Maximum size of a frame from the client.
    frame_bytes: int
    #: The node starts no further request while the client has more bytes of responses to read.
    unread_bytes: int
    #: The longest wait that the option `timeout_ms` can get.
    timeout_ms: int
    #: Maximum size of a frame whose only request is one of the `LARGE_OPERATIONS` of the cache.
    cache_frame_bytes: int
    #: Maximum number of waiting requests of each operation.
    waiting: int


class Greeting(Struct):
    """The first message that the node sends on a stream."""

    node: str
    groups: tuple[str, ...]
    version: str
    #: The client addresses of each group.
    site: Mapping[str, tuple[str, ...]]
    #: The ids of all known nodes, which are the valid values for `?node=`.
    nodes: tuple[str, ...]
    #: The role of the client's token, or None if authentication is off.
    role: str | None
    #: The token may use only names (of locks, queues, keys) with these prefixes. None if it may use all names.
    prefixes: tuple[str, ...] | None
    limits: StreamLimits
    #: The cluster id, as in `/health`.
    cluster: str | None
    #: The cause, if this node is sick and its clients should use another node.
    sick: str | None
    #: True if more than half of a connection limit is used. A client should then keep only the streams that it needs.
    crowded: bool


class Streams:
    def __init__(self, context: NodeContext, table: Table, relaying: Relaying) -> None:
        self._context = context
        self._table = table
        self._hosted = {each.name: each for each in table.served_by(context.settings.groups)}
        #: The open streams, and whether each one has asked for notices.
        self._streams: dict[Stream, bool] = {}
        self._sick_cause = sick_cause(context)
        context.host_state.verdict.listeners.append(self._on_verdict)
        settings = context.settings
        self._relaying = relaying
        self._relays = Relays(relaying, settings)
        self._limits = StreamLimits(
            requests=REQUESTS_MAX,
            frame_bytes=settings.body_bytes_max + ENVELOPE_BYTES_MAX,
            unread_bytes=UNREAD_BYTES_MAX,
            timeout_ms=settings.request_timeout_limit_ms,
            cache_frame_bytes=body_bytes_of(settings) + ENVELOPE_BYTES_MAX,
            waiting=WAITING_MAX,
        )
        context.metrics.mufakat_streams.watch(lambda: [((), len(self._streams))])

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """Serves one stream from the handshake until it closes."""
        usage_of(request.protocol).protocol = "stream"
        node_id = request.query.get("node", self._context.node_id)
        wants_notices = request.query.get(NOTICES_PARAMETER) == "1"
        if node_id != self._context.node_id:
            via = request.query.get("via", self._context.node_id)
            next_id = node_id if via == self._context.node_id else via
            address = nodes_of(self._context).get(next_id)
            if address is None:
                raise refused(
                    "no_such_route",
                    f"The node `{next_id[:60]}` is unknown here; list other nodes in MUFAKAT_SITE_NODES.",
                )
            socket = self._socket(request)
            await self._relays.serve(request, socket, Hop(next_id, address, node_id, wants_notices))
            return socket
        socket = self._socket(request)
        # Read the token before the first await. If it were revoked meanwhile, None would give the stream all rights.
        token = token_of(request.headers, self._context.tokens)
        await socket.prepare(request)
        asked_from = client_address(request, self._context.settings)
        stream = Stream(self._context, request, socket, token, self._find, asked_from)
        self._streams[stream] = wants_notices
        try:
            await stream.run(self._greeting(token, stream.authority, is_crowded(request.protocol)))
        finally:
            del self._streams[stream]
        return socket

    def _on_verdict(self) -> None:
        before, self._sick_cause = self._sick_cause, sick_cause(self._context)
        if self._sick_cause != before:
            for stream, wants_notices in self._streams.items():
                if wants_notices:
                    stream.notify({"sick": self._sick_cause})

    def _greeting(self, token: Token | None, authority: str, crowded: bool) -> Greeting:
        settings = self._context.settings
        nodes = tuple(nodes_of(self._context))
        role = None if token is None else token.role
        prefixes = token.prefixes if token is not None and token.is_limited else None
        site, id = site_for(settings, authority), self._context.host_state.reported_cluster_id
        return Greeting(
            settings.node_id,
            settings.groups,
            VERSION,
            site,
            nodes,
            role,
            prefixes,
            self._limits,
            id,
            self._sick_cause,
            crowded,
        )

    def _socket(self, request: web.Request) -> web.WebSocketResponse:
        """Returns an unprepared WebSocket. Raises `ApiError` if the request is not a valid handshake."""
        # Read only the first header with this name, as aiohttp does.
        offered = request.headers.get(hdrs.SEC_WEBSOCKET_PROTOCOL)
        if offered is not None and SUBPROTOCOL not in (each.strip() for each in offered.split(",")):
            # Reject the handshake here. Otherwise aiohttp would log the offered subprotocols, including the token.
            raise bad_request(f"Offer the subprotocol `{SUBPROTOCOL}`, or offer no subprotocols at all.")
        socket = web.WebSocketResponse(
            timeout=CLOSE_SECONDS_MAX,
            protocols=(SUBPROTOCOL,),
            autoping=False,
            compress=False,
            decode_text=False,
            # Add 1, because aiohttp rejects a message of exactly `max_msg_size` bytes.
            max_msg_size=self._limits.cache_frame_bytes + 1,
        )
        if not socket.can_prepare(request):
            scheme = "wss" if request.secure else "ws"
            raise bad_request(f"`{PATH}` is a WebSocket: connect to {scheme}://{request.host[:100]}{PATH}.")
        return socket

    async def leave(self) -> None:
        """Ends all streams and relays. Stop the Raft nodes first, so that pending requests get their errors."""
        self._relaying.leaving.set()
        await asyncio.gather(*(each.leave() for each in self._streams))

    def _find(self, name: str, stream: Stream) -> Operation:
        """Returns the named operation. Raises `ApiError` if this node does not serve it, if the stream's token may
        not use it, or if it returns a file."""
        operation = self._hosted.get(name)
        if operation is None:
            raise self._not_hosted(name, stream.authority)
        if stream.token is not None:
            try:
                check_role(stream.token, operation.right)
            except ApiError as error:
                if operation.is_audited:
                    AuditEntry(stream.token, stream.asked_from, "stream", name, result=error.reason).write()
                raise
        if operation.kind is Kind.FILE:
            where = f"{operation.at.method} {operation.at.path}"
            raise bad_request(f"`{name}` returns a file; request it over HTTP: `{where}`.")
        return operation

    def _not_hosted(self, name: str, authority: str) -> ApiError:
        """Returns the error for an operation that is unknown or belongs to a group that this node does not host."""
        names = self._table.by_name
        if name in names:
            return elsewhere(self._context, names[name], f"`{name}` is an operation", authority)
        family = name.partition(".")[0]
        known = [each for each in names if each.startswith(f"{family}.")] or ["lock.acquire", "queue.enq"]
        return refused("no_such_route", f"There is no operation `{name[:60]}`; try {', '.join(known)}.")
