"""Relays a client's WebSocket stream to another node, as in `GET /stream?node=queue1`.

A client such as the web page can therefore reach all nodes through one port. Frames, pings and the end of the
stream are forwarded in both directions, with backpressure and without inspection. Both nodes check the token.

Suppose that queue4 was added to a running Raft group, so only that group's nodes know its address. Other nodes reach
it through one of them: `GET /stream?node=queue4&via=queue1`. `via` is not passed on, so there are at most two relays.

The relay accepts the client's WebSocket before it connects to the target, and reports a failure in a frame such as
`[[0, 503, {...}]]`. There are two reasons:
- While one handshake is pending, a browser delays its other WebSockets.
- If a handshake fails, a browser hides the reason from the page's JavaScript.
"""

import asyncio
from contextlib import closing
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import aiohttp
from aiohttp import WSCloseCode, WSMsgType, hdrs, web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.byte_budget import ByteBudget
from mufakat_server.common.net.keepalive import break_on_silence
from mufakat_server.common.net.outgoing import OpenedWebSocket
from mufakat_server.common.net.tls import certificate_problem
from mufakat_server.common.settings.config import Settings
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import LARGE_REQUESTS_BYTES_MAX

from ..relaying import CONNECT_SECONDS_MAX, Relaying, sendable
from ..sickness import NOTICES_PARAMETER
from .frames import SOCKET_ID, encode_error
from .intake import Intake
from .stream import CLOSE_SECONDS_MAX, SILENCE_MS

#: The error reason for each HTTP status with which the target node may reject the handshake.
_REFUSALS = {401: "unauthenticated", 403: "forbidden", 429: "overloaded"}
_FORWARDED = frozenset({WSMsgType.TEXT, WSMsgType.BINARY, WSMsgType.PING, WSMsgType.PONG})


@dataclass(frozen=True, slots=True)
class Hop:
    """The node to which a relay connects."""

    node_id: str
    address: str
    #: The final destination. If it differs from `node_id`, the node `node_id` relays the stream a second time.
    target_id: str
    wants_notices: bool

    @property
    def is_relay(self) -> bool:
        return self.target_id != self.node_id

    @property
    def path(self) -> str:
        query = {"node": self.target_id} if self.is_relay else {}
        if self.wants_notices:
            query[NOTICES_PARAMETER] = "1"
        return f"/stream?{urlencode(query)}" if query else "/stream"


class Relays:
    """Manages the streams that one node relays."""

    def __init__(self, relaying: Relaying, settings: Settings) -> None:
        self._relaying = relaying
        self._settings = settings
        #: Relays have their own budget. Otherwise two nodes that relay to each other could wait for each other.
        self._large_frames = ByteBudget(LARGE_REQUESTS_BYTES_MAX)

    async def serve(self, request: web.Request, socket: web.WebSocketResponse, hop: Hop) -> None:
        """Prepares `socket` and relays it to the target node until either side closes.

        Raises:
            ApiError: 429 if this node relays too many streams.
        """
        with self._relaying.counted(hop.node_id):
            await socket.prepare(request)
            break_on_silence(socket.get_extra_info("socket"), SILENCE_MS)
            async with self._relaying.session() as session:
                try:
                    other = await self._connect(session, request, hop)
                except ApiError as error:
                    await socket.send_frame(b"[%b]" % encode_error(SOCKET_ID, error), WSMsgType.TEXT)
                    await socket.close(code=WSCloseCode.TRY_AGAIN_LATER)
                    return
                assert isinstance(other, OpenedWebSocket)
                break_on_silence(other.get_extra_info("socket"), SILENCE_MS)
                with closing(Intake(request, self._settings, self._large_frames)) as intake:
                    await self._join(socket, other, intake)

    async def _connect(
        self, session: aiohttp.ClientSession, request: web.Request, hop: Hop
    ) -> aiohttp.ClientWebSocketResponse[bool]:
        """Opens the stream of the target node. Raises `ApiError` if the node is unreachable or rejects the client."""
        failure: Exception | None = None
        for scheme in self._relaying.schemes:
            try:
                async with asyncio.timeout(CONNECT_SECONDS_MAX):
                    await self._relaying.check_node(session, f"{scheme}://{hop.address}", request, node=hop.node_id)
                    return await self._open(session, request, f"{scheme}://{hop.address}{hop.path}")
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                if isinstance(error, aiohttp.WSServerHandshakeError) and error.status in _REFUSALS:
                    raise refused(_REFUSALS[error.status]) from error
                failure = error
                if isinstance(error, aiohttp.WSServerHandshakeError) and error.status == 404 and hop.is_relay:
                    detail = f"The node `{hop.node_id}` does not know the node `{hop.target_id[:60]}`; check the id."
                    raise refused("no_such_route", detail) from error
        if isinstance(failure, aiohttp.ClientConnectorCertificateError):
            problem = certificate_problem(failure.certificate_error, "MUFAKAT_TLS_CA")
            detail = f"This node does not trust the certificate of `{hop.node_id}`: {problem}."
            raise refused("unreachable", detail, untrusted_certificate=True) from failure
        detail = f"The node `{hop.node_id}` cannot be reached from here; use another node."
        raise refused("unreachable", detail) from failure

    async def _open(
        self, session: aiohttp.ClientSession, request: web.Request, url: str
    ) -> aiohttp.ClientWebSocketResponse[bool]:
        offered = sendable(request.headers.get(hdrs.SEC_WEBSOCKET_PROTOCOL, ""))
        return await session.ws_connect(
            url,
            protocols=[each.strip() for each in offered.split(",") if each.strip()],
            headers=self._relaying.headers(request),
            timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_SECONDS_MAX),
            autoping=False,
            decode_text=False,
            # No size limit, because responses can be large. Only the bytes that actually arrive are buffered.
            max_msg_size=0,
            ssl=self._relaying.trust,
        )

    async def _join(self, socket: Any, other: OpenedWebSocket, intake: Intake) -> None:
        """Forwards frames in both directions until one socket closes or this node stops."""
        tasks = (
            asyncio.create_task(self._forward_requests(socket, other, intake), name="relay a client's frames"),
            asyncio.create_task(_forward(other, socket), name="relay a node's frames"),
            asyncio.create_task(self._relaying.leaving.wait(), name="wait for the end of relays"),
        )
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            try:
                # A client that has lost its connection sends its requests again elsewhere, so they must not arrive.
                if socket.close_code == WSCloseCode.OK:
                    await other.close()
            finally:
                other.transport.abort()
        await socket.close(code=WSCloseCode.GOING_AWAY, message=b"the other node has ended this stream")

    async def _forward_requests(self, socket: Any, other: Any, intake: Intake) -> None:
        while (message := await socket.receive()).type in _FORWARDED:
            size = len(message.data) if intake.is_large(message) else 0
            if size:
                await intake.claim(size)
            try:
                await other.send_frame(message.data, message.type)
            finally:
                self._large_frames.release(size)
            # Otherwise an idle relay would keep its last frame in memory.
            del message


async def _forward(source: Any, target: Any) -> None:
    """Forwards frames until the source closes or a write to the target fails."""
    while (message := await source.receive()).type in _FORWARDED:
        await target.send_frame(message.data, message.type)
        del message
