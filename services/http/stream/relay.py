"""The stream of another node of the site, through this one: `GET /stream?node=queue1`.

Who can reach one port of a site can so ask every node of it: the page of a node shows all of them.

The rule of the file: frames pass as they are, both ways, pings too, and so does the end. Either side waits for the
other to read. This node has looked at the token, the other one does so again, and nobody here knows what is asked.
The other node is told who asks, for its records, with a proof that only a node of the cluster can give.

The client is let in before the other node is asked, and hears of trouble in a frame of its own, `[[0, 503, {...}]]`:
a browser opens one WebSocket after the other, and does not tell a page why one failed.
"""

import asyncio
import hmac
from typing import Any

import aiohttp
from aiohttp import WSCloseCode, WSMsgType, hdrs, web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.keepalive import break_on_silence
from mufakat_server.common.tls import Tls
from mufakat_server.services.api.errors import refused
from mufakat_server.services.http.stream.frames import SOCKET_ID, refusal_to
from mufakat_server.services.http.stream.stream import CLOSE_SECONDS_MAX, SILENCE_MS

#: How long the other node may take to answer.
CONNECT_SECONDS_MAX = 2.0

#: Who asks, and the proof that a node says so.
VOUCHED_HEADER = "Mufakat-Asked-From"

#: What the other node may have against the client, by the status that it says so with.
_REFUSALS = {401: "unauthenticated", 403: "forbidden", 429: "overloaded"}
_PASSED = frozenset({WSMsgType.TEXT, WSMsgType.BINARY, WSMsgType.PING, WSMsgType.PONG})


class Relays:
    """All streams that pass through one node, `count_max` at a time."""

    def __init__(self, count_max: int, secret: str, tls: Tls | None = None, *, is_tls_optional: bool = False) -> None:
        """
        Args:
            tls: with which nodes serve their clients; None: they do so without.
            is_tls_optional: some of them may do so still.
        """
        self._tls = tls
        #: How a node is asked, one after the other until it answers.
        self._schemes = ("ws",) if tls is None else ("wss", "ws") if is_tls_optional else ("wss",)
        self._count_max = count_max
        self._secret = secret
        self._count = 0
        self._leaving = asyncio.Event()

    async def serve(self, request: web.Request, socket: web.WebSocketResponse, node_id: str, address: str) -> None:
        """Connect `socket`, which is not prepared yet, with the stream of that node, until either side ends it.

        Raises:
            ApiError: 429.
        """
        if self._count >= self._count_max:
            raise refused("overloaded", f"{self._count} streams pass through this node; ask `{node_id}` itself.")
        self._count += 1
        try:
            await socket.prepare(request)
            break_on_silence(socket.get_extra_info("socket"), SILENCE_MS)
            async with aiohttp.ClientSession() as session:
                try:
                    other = await self._connect(session, request, node_id, address)
                except ApiError as error:
                    await socket.send_frame(b"[%b]" % refusal_to(SOCKET_ID, error), WSMsgType.TEXT)
                    await socket.close(code=WSCloseCode.TRY_AGAIN_LATER)
                    return
                break_on_silence(other.get_extra_info("socket"), SILENCE_MS)
                await self._join(socket, other)
        finally:
            self._count -= 1

    async def _connect(
        self, session: aiohttp.ClientSession, request: web.Request, node_id: str, address: str
    ) -> aiohttp.ClientWebSocketResponse[bool]:
        """Raises: ApiError."""
        trouble: Exception | None = None
        for scheme in self._schemes:
            try:
                async with asyncio.timeout(CONNECT_SECONDS_MAX):
                    return await self._open(session, request, f"{scheme}://{address}/stream")
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                if isinstance(error, aiohttp.WSServerHandshakeError) and error.status in _REFUSALS:
                    raise refused(_REFUSALS[error.status]) from error
                trouble = error
        if isinstance(trouble, aiohttp.ClientConnectorCertificateError):
            detail = f"The certificate of the node `{node_id}` is not trusted here: see MUFAKAT_TLS_CA."
            raise refused("unreachable", detail) from trouble
        detail = f"The node `{node_id}` cannot be reached from here; ask another one."
        raise refused("unreachable", detail) from trouble

    async def _open(
        self, session: aiohttp.ClientSession, request: web.Request, url: str
    ) -> aiohttp.ClientWebSocketResponse[bool]:
        offered = request.headers.get(hdrs.SEC_WEBSOCKET_PROTOCOL, "")
        headers = {VOUCHED_HEADER: vouched(request.remote or "", self._secret)}
        if hdrs.AUTHORIZATION in request.headers:
            headers[hdrs.AUTHORIZATION] = request.headers[hdrs.AUTHORIZATION]
        return await session.ws_connect(
            url,
            protocols=[each.strip() for each in offered.split(",") if each.strip()],
            headers=headers,
            timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_SECONDS_MAX),
            autoping=False,
            decode_text=False,
            # What a node tells is as long as its operations make it; nobody reads more of it than comes.
            max_msg_size=0,
            ssl=True if self._tls is None else self._tls.client,
        )

    async def _join(self, socket: Any, other: Any) -> None:
        """Both sockets, until one of them ends, or this node stops."""
        ways = (
            asyncio.create_task(_pass_on(socket, other), name="relay a client's frames"),
            asyncio.create_task(_pass_on(other, socket), name="relay a node's frames"),
            asyncio.create_task(self._leaving.wait(), name="wait for the end of relays"),
        )
        try:
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for way in ways:
                way.cancel()
            await asyncio.gather(*ways, return_exceptions=True)
            await other.close()
        await socket.close(code=WSCloseCode.GOING_AWAY, message=b"the other node has ended this stream")

    def leave(self) -> None:
        """The node stops."""
        self._leaving.set()


async def _pass_on(source: Any, target: Any) -> None:
    """Until the source ends, or the target takes no more."""
    while (message := await source.receive()).type in _PASSED:
        await target.send_frame(message.data, message.type)


def vouched(address: str, secret: str) -> str:
    """What a node tells another one of the client that asks through it."""
    return f"{address} {hmac.digest(secret.encode(), address.encode(), 'sha256').hex()}"


def vouched_for(request: web.Request, secret: str) -> str | None:
    """The address that a node of the cluster says is the client's; None where none does."""
    said = request.headers.get(VOUCHED_HEADER, "")
    address = said.partition(" ")[0]
    return address if secret and hmac.compare_digest(said.encode(), vouched(address, secret).encode()) else None
