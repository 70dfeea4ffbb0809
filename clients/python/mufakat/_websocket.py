"""One WebSocket to one node: many requests under way on it, each answered as soon as that is known.

    asked ──with all else that is asked in this turn──> sent ──> answered
      ├──its caller gives up, or its time is over──> withdrawn (`$cancel`)
      └──the node is silent, or the socket breaks──> NodeLost

The rule of the file: nothing is tried again here. A timer runs only while something is unanswered; then a node that
says nothing for `SILENT_SECONDS`, not even in answer to a ping, is given up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
from aiohttp import (
    ClientError,
    ClientSession,
    ClientWebSocketResponse,
    ClientWSTimeout,
    WSMsgType,
    WSServerHandshakeError,
)

from mufakat._encoding import encode
from mufakat._link import (
    Answer,
    Ended,
    Events,
    Frame,
    NodeLost,
    OnLate,
    OnLost,
    ParseFloat,
    Reader,
    Undo,
    Unreachable,
    tell_undo,
    why,
)

#: How long a connection may take to be there, the node's greeting included.
CONNECT_SECONDS = 2.0
#: A node that has said nothing for so long, while something is unanswered, is sent a ping.
PING_SECONDS = 1.0
#: One that has said nothing for so long is given up.
SILENT_SECONDS = 3.0
#: How often that, and the time of each request, is looked at.
LOOK_SECONDS = 0.25
#: How long to wait for the node's last word when a socket is closed.
CLOSE_SECONDS = 0.5

#: Statuses of a handshake that may succeed later: the node stops or has no room, or a proxy finds none.
NOT_NOW = (429, 502, 503, 504)
#: Statuses that are no answer yet: one event of an operation that goes on.
EVENT = 100

_decode = msgspec.json.Decoder(Frame).decode


class NoWebSocket(Exception):
    """What answers at this address speaks no WebSocket."""


class WebSocketLink:
    """See the module. `open_websocket` makes one."""

    def __init__(
        self,
        address: str,
        socket: ClientWebSocketResponse,
        greeting: Mapping[str, Any],
        parse_float: ParseFloat | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        #: Where the node is reached, and the groups that it has.
        self.address = address
        self.node: str = str(greeting["node"])
        self.groups: frozenset[str] = frozenset(map(str, greeting["groups"]))
        #: By group, where it and others can be reached, as far as the node says so: `host:port`.
        self.site: Mapping[str, Sequence[str]] = greeting.get("site", {})
        #: Ids of all nodes of the site, as far as this one knows them.
        self.nodes: tuple[str, ...] = tuple(greeting.get("nodes", (self.node,)))
        self._frame_bytes_max = int(greeting["limits"]["frame_bytes"])
        self._loop = asyncio.get_running_loop()
        self._socket = socket
        self._read_frame = Reader(parse_float).frame
        self._last_id = 0
        #: Unanswered: until when each answer may take, how to undo a later one, and whether it is withdrawn already.
        self._asked: dict[int, tuple[asyncio.Future[Answer], float, Undo | None, bool]] = {}
        #: Answers whose callers gave up in the turn in which these came.
        self._crossed: dict[int, Answer] = {}
        self._events: dict[int, WebSocketEvents] = {}
        self._on_lost = on_lost
        self._outgoing: list[bytes] = []
        self._writing: asyncio.Task[None] | None = None
        self._heard_s = 0.0
        self._watch: asyncio.TimerHandle | None = None
        self._watch_due_s = 0.0
        self._lost: NodeLost | None = None
        self._hanging_up: asyncio.Task[bool] | None = None
        self._reading = asyncio.create_task(self._read(), name=f"mufakat reads {address}")

    @property
    def is_open(self) -> bool:
        return self._lost is None

    async def ask(
        self, operation: str, body: Mapping[str, Any], key: str | None, seconds: float, undo: Undo | None = None
    ) -> Answer:
        """One answer, whatever it is. Once nobody waits for it, or its time is over, the request is withdrawn, and
        `undo` hears of the answer.

        Args:
            key: under which the request may be sent again.
            seconds: how long the answer may take.

        Raises:
            NodeLost: no answer came, or none in time.
        """
        if self._lost is not None:
            raise NodeLost(str(self._lost))
        number = self._last_id = self._last_id + 1
        # Before anybody waits for it: what is no JSON raises here.
        options = () if key is None else ({"idempotency_key": key},)
        data = encode((number, operation, body, *options))
        answer: asyncio.Future[Answer] = self._loop.create_future()
        # What comes late under a key, the next node is asked for as well.
        self._asked[number] = answer, self._loop.time() + seconds, undo if key is None else None, False
        self._send(number, data)
        try:
            return await answer
        except asyncio.CancelledError:
            if answer.cancelled():
                self._withdraw(number, undo, self._crossed.pop(number, None))
            else:
                answer.add_done_callback(partial(tell_undo, undo))
            raise

    def subscribe(self, operation: str, body: Mapping[str, Any], credit: int, on_late: OnLate) -> WebSocketEvents:
        """Ask for events, `credit` of them at first.

        Raises:
            NodeLost: the connection is not open any more.
        """
        if self._lost is not None:
            raise NodeLost(str(self._lost))
        number = self._last_id = self._last_id + 1
        events = self._events[number] = WebSocketEvents(self, number, on_late)
        self._send(number, encode((number, operation, body, {"credit": credit})))
        return events

    def steer(self, operation: str, of: int, **more: int) -> None:
        """Say something about another request; its answer matters to nobody."""
        if self._lost is None:
            self._last_id += 1
            self._send(self._last_id, encode((self._last_id, operation, {"of": of, **more})))

    async def close(self) -> None:
        """Hang up; what is unanswered is lost."""
        self._end("the client was closed")
        assert self._hanging_up is not None, "it was told to end"
        await asyncio.wait({self._reading, self._hanging_up})

    def _withdraw(self, number: int, undo: Undo | None, crossed: Answer | None = None) -> None:
        """Nobody waits for `number` any more. It was answered in this very moment (`crossed`), or may be yet."""
        answer: asyncio.Future[Answer] = self._loop.create_future()
        answer.add_done_callback(partial(tell_undo, undo))
        if crossed is not None:
            answer.set_result(crossed)
        elif self._lost is not None:
            answer.set_exception(NodeLost(str(self._lost)))
        else:
            self._asked[number] = answer, self._loop.time() + SILENT_SECONDS, None, True
            self.steer("$cancel", number)

    # The socket

    def _send(self, number: int, data: bytes) -> None:
        if len(data) + 2 > self._frame_bytes_max:
            self._answer(number, 413, {"ok": False, "reason": "too_large", "detail": (
                f"The request takes {len(data)} bytes, and a node takes {self._frame_bytes_max}; send less at a time."
            )})  # fmt: skip
            return
        self._outgoing.append(data)
        if self._writing is None:
            self._writing = asyncio.create_task(self._write(), name=f"mufakat writes to {self.address}")
        if self._watch is None:
            self._heard_s = self._loop.time()
            self._look_again()

    async def _write(self) -> None:
        try:
            while self._outgoing:
                await self._socket.send_frame(self._take_frame(), WSMsgType.TEXT)
        except (ConnectionError, ClientError, RuntimeError) as error:
            self._end(f"the connection broke: {error}")
        finally:
            self._writing = None

    def _take_frame(self) -> bytes:
        """As much of what is to be said as one frame may hold."""
        size = 2
        for count, data in enumerate(self._outgoing):
            size += len(data) + 1
            if size > self._frame_bytes_max and count:
                break
        else:
            count = len(self._outgoing)
        frame = b"[%b]" % b",".join(self._outgoing[:count])
        del self._outgoing[:count]
        return frame

    async def _read(self) -> None:
        why = "the node closed the connection"
        try:
            while True:
                message = await self._socket.receive()
                self._heard_s = self._loop.time()
                if message.type is WSMsgType.TEXT:
                    for number, status, body in self._read_frame(message.data):
                        self._answer(number, status, body)
                elif message.type is WSMsgType.PING:
                    await self._socket.pong(message.data)
                elif message.type is not WSMsgType.PONG:
                    break
        except (ConnectionError, ClientError, RuntimeError, ValueError) as error:
            why = f"the connection broke: {error}"
        finally:
            self._end(why)

    def _answer(self, number: int, status: int, body: dict[str, Any]) -> None:
        asked = self._asked.pop(number, None)
        if asked is not None:
            if not asked[0].done():
                asked[0].set_result(Answer(status, body))
            else:
                self._crossed[number] = Answer(status, body)
            return
        events = self._events.get(number)
        if events is None:
            return
        if status == EVENT:
            events.on_event(body)
        else:
            del self._events[number]
            events.on_end(Ended(Answer(status, body)))

    def _end(self, why: str) -> None:
        """Nothing more comes."""
        if self._lost is not None:
            return
        self._lost = NodeLost(f"{self.address}: {why}")
        # It tells the reader, too. A node that says nothing has `CLOSE_SECONDS` for its last word.
        self._hanging_up = asyncio.create_task(self._socket.close(), name=f"mufakat leaves {self.address}")
        if self._watch is not None:
            self._watch.cancel()
        asked, self._asked = self._asked, {}
        for answer, *_ in asked.values():
            if not answer.done():
                answer.set_exception(NodeLost(str(self._lost)))
        events, self._events = self._events, {}
        for each in events.values():
            each.on_end(NodeLost(str(self._lost)))
        if self._on_lost is not None:
            self._on_lost()

    # A node that says nothing

    def _look_again(self) -> None:
        # Who only waits for events is woken for a ping, and for nothing else.
        self._watch_due_s = self._loop.time() + (LOOK_SECONDS if self._asked else PING_SECONDS)
        self._watch = self._loop.call_at(self._watch_due_s, self._look)

    def _look(self) -> None:
        self._watch = None
        if not self._asked and not self._events:
            return
        now_s = self._loop.time()
        if now_s - self._watch_due_s > LOOK_SECONDS:
            # This process stood still. What the node has said meanwhile is read in a moment.
            self._heard_s = max(self._heard_s, now_s - PING_SECONDS)
        silent_s = now_s - self._heard_s
        if silent_s >= SILENT_SECONDS:
            self._end(f"the node has said nothing for {silent_s:.0f} s")
            return
        for number in [number for number, (_, due_s, *_) in self._asked.items() if due_s <= now_s]:
            answer, _, undo, is_withdrawn = self._asked.pop(number)
            if not answer.done():
                answer.set_exception(NodeLost(f"{self.address} did not answer in time"))
                if not is_withdrawn:
                    self._withdraw(number, undo)
        if silent_s >= PING_SECONDS and self._writing is None:
            self._writing = asyncio.create_task(self._ping(), name=f"mufakat pings {self.address}")
        self._look_again()

    async def _ping(self) -> None:
        try:
            await self._socket.ping()
        except (ConnectionError, ClientError, RuntimeError) as error:
            self._end(f"the connection broke: {error}")
        finally:
            self._writing = None
        if self._outgoing:
            self._writing = asyncio.create_task(self._write())


class WebSocketEvents(Events):
    """Those of one operation."""

    def __init__(self, link: WebSocketLink, number: int, on_late: OnLate) -> None:
        super().__init__(on_late)
        self._link = link
        self._number = number

    def allow(self, count: int) -> None:
        if self._end is None and not self._is_closed:
            self._link.steer("$credit", self._number, count=count)

    def close(self) -> list[dict[str, Any]]:
        if self._end is None and not self._is_closed:
            self._link.steer("$cancel", self._number)
        return super().close()


async def open_websocket(
    session: ClientSession,
    address: str,
    headers: Mapping[str, str],
    node: str = "",
    *,
    parse_float: ParseFloat | None = None,
    on_lost: OnLost | None = None,
) -> WebSocketLink:
    """Connect to the node at `address`, such as `http://a:8000`.

    Args:
        node: id of another node of the site, to be reached through that one.
        on_lost: called once the connection is lost.

    Raises:
        Unreachable: nobody answers there, or not in time.
        NoWebSocket: somebody does, who speaks no WebSocket.
        WSServerHandshakeError: 401 or 403, the token is not in order.
    """
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            socket = await session.ws_connect(
                f"{address}/stream",
                params={"node": node} if node else None,
                headers=headers,
                autoping=False,
                compress=0,
                max_msg_size=0,
                timeout=ClientWSTimeout(ws_close=CLOSE_SECONDS),
            )
            try:
                ((_, _, greeting),) = _decode((await socket.receive()).data)
                return WebSocketLink(address, socket, greeting, parse_float, on_lost)
            except BaseException:
                await socket.close()
                raise
    except WSServerHandshakeError as error:
        if error.status in (401, 403):
            raise
        if error.status in NOT_NOW:
            raise Unreachable(f"{address} answers with status {error.status}") from error
        raise NoWebSocket(f"{address} answers a WebSocket with status {error.status}") from error
    except (OSError, ClientError, TimeoutError, msgspec.MsgspecError, ValueError, TypeError, KeyError) as error:
        raise Unreachable(f"{address}: {why(error)}") from error
