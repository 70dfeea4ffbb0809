"""Where a stream begins: `GET /stream`, a WebSocket (RFC 6455) on the port for clients. With `?node=` it is that of
another node (`services.http.stream.relay`).

The rule of the file: the guard has seen the request like any other, so its Host, Origin and token are in order. What
each request of the stream needs is looked at when it comes.
"""

import asyncio
from collections.abc import Mapping

from aiohttp import hdrs, web
from msgspec import Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.services.api.errors import refused
from mufakat_server.services.api.operation import Kind, Operation
from mufakat_server.services.api.other_nodes import elsewhere, nodes_of, site_of
from mufakat_server.services.api.table import Table
from mufakat_server.services.http.guard import check_right, role_of
from mufakat_server.services.http.stream.outbox import UNREAD_BYTES_MAX
from mufakat_server.services.http.stream.relay import Relays, vouched_for
from mufakat_server.services.http.stream.stream import CLOSE_SECONDS_MAX, REQUESTS_MAX, Stream
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.version import VERSION

PATH = "/stream"
#: What a client may offer as subprotocol. A browser that offers any, such as its token (`services.http.guard`), wants
#: one to be chosen.
SUBPROTOCOL = "mufakat"
#: A frame may have so much more than the largest body: what stands around it.
ENVELOPE_BYTES_MAX = 4_096


class StreamLimits(Struct):
    """What one stream may take."""

    #: Under way at one time.
    requests: int
    #: Of a frame that comes.
    frame_bytes: int
    #: That wait for a client which does not read.
    unread_bytes: int


class Greeting(Struct):
    """The first that a client hears."""

    node: str
    groups: tuple[str, ...]
    version: str
    #: By group, where clients reach it.
    site: Mapping[str, tuple[str, ...]]
    #: Ids of all nodes of the site that this one knows: those that `?node=` takes.
    nodes: tuple[str, ...]
    #: What the client's token may do; None where tokens are not in use.
    role: str | None
    limits: StreamLimits


class Streams:
    """All streams of one node."""

    def __init__(self, context: NodeContext, table: Table, relays_max: int) -> None:
        self._context = context
        self._table = table
        self._carried = {each.name: each for each in table.carried(context.settings.groups)}
        #: Kept in the order of their coming, so that a stop is the same each time.
        self._streams: dict[Stream, None] = {}
        settings = context.settings
        self._relays = Relays(
            relays_max, settings.cluster_secret, context.encryption.clients, is_tls_optional=settings.tls_optional
        )
        frame_bytes_max = settings.body_bytes_max + ENVELOPE_BYTES_MAX
        self._limits = StreamLimits(REQUESTS_MAX, frame_bytes_max, UNREAD_BYTES_MAX)
        context.metrics.mufakat_streams.watch(lambda: [((), len(self._streams))])

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """One stream, from its handshake to its end."""
        node_id = request.query.get("node", self._context.node_id)
        if node_id != self._context.node_id:
            address = nodes_of(self._context).get(node_id)
            if address is None:
                raise refused("no_such_route", f"This node knows no node `{node_id[:60]}`; it is told of others by "
                              "MUFAKAT_SITE_NODES.")
            socket = self._socket(request, autoping=False)
            await self._relays.serve(request, socket, node_id, address)
            return socket
        socket = self._socket(request)
        await socket.prepare(request)
        role = role_of(request.headers, self._context.settings)
        asked_from = vouched_for(request, self._context.settings.cluster_secret) or request.remote
        stream = Stream(self._context, request, socket, role, self._find, asked_from)
        self._streams[stream] = None
        try:
            await stream.run(self._greeting(role))
        finally:
            del self._streams[stream]
        return socket

    def _greeting(self, role: str | None) -> Greeting:
        settings = self._context.settings
        nodes = tuple(nodes_of(self._context))
        return Greeting(settings.node_id, settings.groups, VERSION, site_of(settings), nodes, role, self._limits)

    def _socket(self, request: web.Request, *, autoping: bool = True) -> web.WebSocketResponse:
        """To be prepared. Raises: ApiError, the request is not for one."""
        # The first of several such headers is all that the library looks at.
        offered = request.headers.get(hdrs.SEC_WEBSOCKET_PROTOCOL)
        if offered is not None and SUBPROTOCOL not in (each.strip() for each in offered.split(",")):
            # It would write what was offered into the log, with the token.
            raise bad_request(f"Offer the subprotocol `{SUBPROTOCOL}`, beside others or alone, or none at all.")
        socket = web.WebSocketResponse(
            timeout=CLOSE_SECONDS_MAX,
            protocols=(SUBPROTOCOL,),
            autoping=autoping,
            compress=False,
            decode_text=False,
            # Of the library this is the least size that it refuses.
            max_msg_size=self._limits.frame_bytes + 1,
        )
        if not socket.can_prepare(request):
            scheme = "wss" if request.secure else "ws"
            raise bad_request(f"`{PATH}` is a WebSocket: connect to {scheme}://{request.host[:100]}{PATH}.")
        return socket

    async def leave(self) -> None:
        """The node stops, and has told whoever waits."""
        self._relays.leave()
        await asyncio.gather(*(each.leave() for each in self._streams))

    def _find(self, name: str, role: str | None) -> Operation:
        """The operation of that name, if this node carries it out over a stream. Raises: ApiError."""
        operation = self._carried.get(name)
        if operation is None:
            raise self._not_carried(name)
        if self._context.settings.auth_tokens:
            check_right(role or "", operation.right)
        if operation.kind is Kind.FILE:
            where = f"{operation.at.method} {operation.at.path}"
            raise bad_request(f"`{name}` sends a file; ask for it by HTTP: `{where}`.")
        return operation

    def _not_carried(self, name: str) -> ApiError:
        """There is no such operation, or it is another group's."""
        names = self._table.by_name
        if name in names:
            return elsewhere(self._context, names[name], f"`{name}` is an operation")
        family = name.partition(".")[0]
        known = [each for each in names if each.startswith(f"{family}.")] or ["lock.acquire", "queue.enq"]
        return refused("no_such_route", f"There is no operation `{name[:60]}`; there is {', '.join(known)}.")
