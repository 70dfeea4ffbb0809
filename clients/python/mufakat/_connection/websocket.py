"""Multiplexes concurrent requests over one WebSocket to one node. Responses can arrive in any order.

    request ──batched with the other requests of this loop iteration──> sent ──> response
      ├──the caller is cancelled, or the request times out──> `$cancel` is sent
      └──the node is silent, or the socket breaks──> NodeLost

A frame is a JSON list of requests, `[[7, "cache.delete", {"key": "a"}]]`, or of responses, `[[7, 200, {...}]]`.

This module never retries. While requests or subscriptions are pending, it resets the connection if the node sends
nothing, not even a pong, for `SILENT_SECONDS`. It does so sooner if the kernel may be retransmitting an *abandoned*
write, whose caller no longer waits. Otherwise that write could arrive after the caller's next one, at another node.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from .._runtime.tasks import start_task
from .._values.encoding import encode
from .async_socket import AsyncSocket
from .connector import Connector, NotUpgraded
from .frames import PING, PONG, TEXT
from .link import (
    CONNECT_SECONDS,
    CONNECTION_ERRORS,
    DECODING_ERRORS,
    RENEWALS,
    TIMEOUT_MS_MAX,
    Answer,
    Ended,
    Events,
    Frame,
    NodeLost,
    OnHealth,
    OnLate,
    OnLost,
    ParseFloat,
    Reader,
    Undo,
    Unreachable,
    call_undo,
    timeout_ms,
    why,
)
from .tcp import is_losing_packets
from .waiters import Waiters

#: A ping is sent after this much silence, if requests or subscriptions are pending.
PING_SECONDS = 1.0
#: The connection counts as lost after this much silence.
SILENT_SECONDS = 3.0
#: Interval between checks for silence and for request timeouts.
CHECK_SECONDS = 0.25
#: At most this many pauses of the client extend one silence, so that a busy client still detects a frozen node.
#: Sending a ping and reading its pong takes three iterations of the event loop.
PAUSES_MAX = 3

#: Temporary handshake errors: the node is stopping or overloaded, or a proxy cannot reach it.
TEMPORARY_STATUSES = (429, 502, 503, 504)
#: Status of a subscription event. Every other status is a final response.
EVENT = 100
#: The id of messages that belong to no request.
SOCKET_ID = 0
#: A request of these operations may have a large frame of its own.
LARGE_OPERATIONS = ("cache.put", "cache.mput", "cache.commit", "cache.mget")
#: These operations end a job or a lock. They get room first, because other clients wait for them.
RELEASES = frozenset({"queue.ack", "queue.nack", "queue.reject", "lock.release"})
#: A read below this size is written at once if no other request is pending. That saves the writing task.
LONE_BYTES = 512

_decode = msgspec.json.Decoder(Frame).decode


class NotRelayed(Unreachable):
    """A node could not forward the connection to another node. The text is the first node's explanation."""

    def __init__(self, body: Mapping[str, Any]) -> None:
        super().__init__(body["detail"])
        #: True if the other node is running.
        self.is_running: bool = body["reason"] in ("unauthenticated", "forbidden") or "untrusted_certificate" in body


class NoWebSocket(Exception):
    """The server at this address does not accept WebSockets."""


class WebSocketLink:
    """A WebSocket connection to one node. Use `open_websocket` to create it."""

    def __init__(
        self,
        address: str,
        socket: AsyncSocket,
        greeting: Mapping[str, Any],
        parse_float: ParseFloat | None = None,
        on_lost: OnLost | None = None,
        on_health: OnHealth | None = None,
    ) -> None:
        self.address = address
        self.node: str = str(greeting["node"])
        self.groups: frozenset[str] = frozenset(map(str, greeting["groups"]))
        #: The `host:port` addresses of each group. Empty if the node advertises none.
        self.site: Mapping[str, Sequence[str]] = greeting["site"]
        #: The cluster id, or None if the node has none.
        self.cluster: str | None = greeting["cluster"]
        #: Ids of all nodes that this node knows.
        self.nodes: tuple[str, ...] = tuple(greeting["nodes"])
        #: True if the node has asked its clients to use another node.
        self.is_sick: bool = bool(greeting["sick"])
        self._on_health = on_health
        limits = greeting["limits"]
        self.frame_bytes_max: int = int(limits["frame_bytes"])
        self._cache_frame_bytes_max = int(limits["cache_frame_bytes"])
        self.peer: Any = socket.get_extra_info("peername")
        self.tls: Any = socket.get_extra_info("sslcontext")
        self._loop = asyncio.get_running_loop()
        self._socket = socket
        self._read_frame = Reader(parse_float).frame
        self._last_id = 0
        #: Request id -> (future of the response, deadline, undo callback, whether `$cancel` was sent).
        self._pending: dict[int, tuple[asyncio.Future[Answer], float, Undo | None, bool]] = {}
        #: The requests that count against the node's limit, until it responds. The value is True for a write.
        self._counted: dict[int, bool] = {}
        self._counted_max = int(limits["requests"])
        #: The calls that wait until the node has room for their request.
        self._line = Waiters()
        #: Responses that arrived in the same loop iteration in which their callers were cancelled.
        self._crossed: dict[int, Answer] = {}
        self._events: dict[int, WebSocketEvents] = {}
        #: The ends of the cancelled requests and subscriptions whose late results must be undone.
        self.late: set[asyncio.Future[Any]] = set()
        self._on_lost = on_lost
        #: The ids of the abandoned writes that the node has not responded to.
        self._abandoned: set[int] = set()
        #: Unsent requests by id.
        self._outgoing: dict[int, bytes] = {}
        #: Unsent large requests by id. Other requests pass them, so that a lock is renewed in time.
        self._large: dict[int, bytes] = {}
        self._writing: asyncio.Task[None] | None = None
        self._ponging: asyncio.Task[None] | None = None
        self._received_s = 0.0
        #: Number of pauses of this process during the current silence.
        self._pauses = 0
        self._watch: asyncio.TimerHandle | None = None
        self._watch_due_s = 0.0
        self._lost: NodeLost | None = None
        self._closing: asyncio.Task[object] | None = None
        self._reading = start_task(self._read(), name=f"mufakat reads {address}")

    @property
    def is_open(self) -> bool:
        return self._lost is None

    @property
    def subscriptions(self) -> Iterable[Events]:
        return self._events.values()

    def has_room(self, operation: str, wait: float) -> bool:
        """Returns False if the request must first `wait_room`. A node limits waiting requests separately."""
        return len(self._counted) + self._line.count < self._counted_max or wait > 0 or operation in RENEWALS

    async def wait_room(self, operation: str) -> None:
        """Waits until the node has room for one request, or the connection is lost. The caller must send at once."""
        if self._lost is None:
            self._watch_silence()
            await self._line.wait(is_urgent=operation in RELEASES)

    def no_room(self) -> Mapping[str, Any]:
        """Returns the error response for a request whose time has ended in `wait_room`."""
        detail = (
            f"This client already has {self._counted_max} requests in progress (`stream_requests_max`); make fewer "
            "calls at once. The request was not executed."
        )
        limit = {"limit": "stream_requests_max", "limit_value": self._counted_max}
        return {"ok": False, "reason": "overloaded", "detail": detail, **limit}

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any],
        key: str | None,
        seconds: float,
        undo: Undo | None = None,
        wait: float = 0.0,
    ) -> Answer:
        """Sends a request and returns its response, with any status.

        If the caller is cancelled or the request times out, sends `$cancel` and passes the late response to `undo`.
        That callback can reverse the effect of the request, for example by releasing a lock.

        Args:
            key: the idempotency key.
            seconds: the timeout, including `wait`. A slow node may use all of it, as long as it replies to pings.
            wait: seconds that the request may block in the cluster.

        Raises:
            NodeLost: the connection was lost, or the request timed out.
        """
        if self._lost is not None:
            raise NodeLost(str(self._lost))
        number = self._last_id = self._last_id + 1
        options: dict[str, Any] = {} if key is None else {"idempotency_key": key}
        options["timeout_ms"] = timeout_ms(seconds)
        # Encode before registering the request, because a body that is not valid JSON raises here.
        data = encode((number, operation, body, options))
        answer: asyncio.Future[Answer] = self._loop.create_future()
        # After a timeout, undo only a request without an idempotency key. With a key, the caller retries and is given
        # the result of this attempt, so the attempt must not be undone.
        self._pending[number] = answer, self._loop.time() + seconds, undo if key is None else None, False
        if not wait and operation not in RENEWALS:
            self._counted[number] = key is not None
        try:
            if len(self._pending) == 1 and operation == "cache.get" and not self._writing and len(data) < LONE_BYTES:
                self._watch_silence()
                await self._write_frame(b"[%b]" % data)
            else:
                self._send(number, data, may_be_large=operation in LARGE_OPERATIONS)
            return await answer
        except asyncio.CancelledError:
            answer.cancel()
            if answer.cancelled():
                self._cancel(number, undo, self._crossed.pop(number, None))
            else:
                answer.add_done_callback(partial(call_undo, undo))
            raise

    def subscribe(self, operation: str, body: Mapping[str, Any], credit: int, on_late: OnLate) -> WebSocketEvents:
        """Starts a subscription. The node may send `credit` events before it needs more credit. Raises `NodeLost`."""
        if self._lost is not None:
            raise NodeLost(str(self._lost))
        number = self._last_id = self._last_id + 1
        events = self._events[number] = WebSocketEvents(self, number, operation, on_late)
        options = {"credit": credit, "timeout_ms": TIMEOUT_MS_MAX}
        self._send(number, encode((number, operation, body, options)))
        return events

    def send_control(self, operation: str, of: int, **more: int) -> None:
        """Sends a control operation such as `$cancel` for the request with id `of`. Ignores the response."""
        if self._lost is None:
            self._last_id += 1
            self._send(self._last_id, encode((self._last_id, operation, {"of": of, **more})))

    async def close(self) -> None:
        """Closes the connection. Pending requests fail with `NodeLost`."""
        self._end("the client was closed", is_orderly=not self._pending)
        assert self._closing is not None, "`_end` has started the close"
        await asyncio.wait({self._reading, self._closing})

    async def wait_closed(self, seconds: float) -> None:
        await asyncio.wait({self._reading}, timeout=seconds)

    def _cancel(self, number: int, undo: Undo | None, crossed: Answer | None = None) -> None:
        """Cancels a request and passes its response to `undo`. `crossed` is that response, if it is already here."""
        if self._large.pop(number, None) or (undo is None and self._outgoing.pop(number, None)):
            self._pending.pop(number, None)
            self._uncount(number)
            return
        answer: asyncio.Future[Answer] = self._loop.create_future()
        answer.add_done_callback(partial(call_undo, undo))
        if crossed is not None:
            answer.set_result(crossed)
        elif self._lost is not None:
            answer.set_exception(NodeLost(str(self._lost)))
        else:
            self._pending[number] = answer, self._loop.time() + SILENT_SECONDS, None, True
            self.send_control("$cancel", number)
            if undo is not None:
                self.await_late(answer)
            if self._counted.get(number):
                self._abandoned.add(number)
                self._check_abandoned()

    def _check_abandoned(self) -> None:
        # A slow node keeps its connection. It already has the write, so a reset would only harm the other requests.
        if self._abandoned and is_losing_packets(self._socket.get_extra_info("socket")):
            self._end("the network loses the packets to the node")

    def await_late(self, end: asyncio.Future[Any]) -> None:
        self.late.add(end)
        end.add_done_callback(self.late.discard)

    # Socket I/O

    def _send(self, number: int, data: bytes, *, may_be_large: bool = False) -> None:
        bytes_max = self._cache_frame_bytes_max if may_be_large else self.frame_bytes_max
        if len(data) + 2 > bytes_max:
            detail = f"The request has {len(data)} bytes, but the limit is {bytes_max}; send less data."
            if may_be_large:
                detail += " The limit depends on MUFAKAT_CACHE_VALUE_BYTES_MAX and MUFAKAT_CACHE_COMMAND_BYTES_MAX."
            self._answer(number, 413, {"ok": False, "reason": "too_large", "detail": detail})
            return
        if len(data) + 2 > self.frame_bytes_max:
            self._large[number] = data
        else:
            self._outgoing[number] = data
        if self._writing is None:
            self._writing = start_task(self._write(), name=f"mufakat writes to {self.address}")
        self._watch_silence()

    def _watch_silence(self) -> None:
        if self._watch is None:
            self._received_s, self._pauses = self._loop.time(), 0
            self._schedule_check()

    async def _write(self) -> None:
        try:
            while self._outgoing or self._large:
                if self._outgoing:
                    await self._write_frame(self._take_frame())
                if self._large:
                    await self._write_frame(b"[%b]" % self._large.pop(next(iter(self._large))))
        finally:
            self._writing = None

    async def _write_frame(self, frame: bytes) -> None:
        try:
            await self._socket.send_frame(frame, TEXT)
        except CONNECTION_ERRORS as error:
            self._end(f"the connection broke: {error}")

    def _take_frame(self) -> bytes:
        """Removes as many queued requests as fit in one frame, and returns that frame."""
        size, taken = 2, self._outgoing
        for count, data in enumerate(taken.values()):
            size += len(data) + 1
            if size > self.frame_bytes_max and count:
                return b"[%b]" % b",".join(map(taken.pop, [*islice(taken, count)]))
        self._outgoing = {}
        return b"[%b]" % b",".join(taken.values())

    async def _read(self) -> None:
        why = "the node closed the connection"
        try:
            while True:
                message = await self._socket.receive()
                self._received_s, self._pauses = self._loop.time(), 0
                if message.type == TEXT:
                    for number, status, body in self._read_frame(message.data):
                        self._answer(number, status, body)
                elif message.type == PING:
                    # Do not wait here. A node reads no more while many of its responses are unread.
                    self._ponging = start_task(self._pong(message.data), name="mufakat sends a pong")
                elif message.type != PONG:
                    break
        except (*CONNECTION_ERRORS, *DECODING_ERRORS) as error:
            why = f"the connection broke: {error}"
        finally:
            self._end(why)

    async def _pong(self, data: bytes | bytearray) -> None:
        # The reader notices a broken connection.
        with suppress(*CONNECTION_ERRORS):
            await self._socket.send_frame(data, PONG)

    def _uncount(self, number: int) -> None:
        if self._counted.pop(number, False):
            self._abandoned.discard(number)
        if self._line.count:
            self._admit()

    def _admit(self) -> None:
        self._line.wake(self._counted_max - len(self._counted))

    def _answer(self, number: int, status: int, body: dict[str, Any]) -> None:
        self._uncount(number)
        asked = self._pending.pop(number, None)
        if asked is not None:
            if not asked[0].done():
                asked[0].set_result(Answer(status, body))
            else:
                self._crossed[number] = Answer(status, body)
            return
        events = self._events.get(number)
        if events is None:
            if number == SOCKET_ID and "sick" in body and self._on_health is not None:
                self.is_sick = bool(body["sick"])
                self._on_health()
            return
        if status == EVENT:
            events.on_event(body)
        else:
            del self._events[number]
            events.on_end(Ended(Answer(status, body)))

    def _end(self, why: str, *, is_orderly: bool = False) -> None:
        """Ends the connection, and fails all pending requests and subscriptions."""
        if self._lost is not None:
            return
        self._lost = NodeLost(f"{self.address}: {why}")
        self._outgoing.clear()
        self._large.clear()
        self._line.wake_all()
        if not is_orderly:
            self._socket.reset()
        # Closing also ends the reader task.
        self._closing = start_task(self._socket.close(), name=f"mufakat disconnects from {self.address}")
        if self._watch is not None:
            self._watch.cancel()
        if self._ponging is not None:
            self._ponging.cancel()
        asked, self._pending = self._pending, {}
        for answer, *_ in asked.values():
            if not answer.done():
                answer.set_exception(NodeLost(str(self._lost)))
        events, self._events = self._events, {}
        for each in events.values():
            each.on_end(NodeLost(str(self._lost)))
        if self._on_lost is not None:
            self._on_lost()

    # Timeouts and detection of a silent node

    def _schedule_check(self) -> None:
        # Check less often if only subscriptions are open. They have no deadlines and need only pings.
        self._watch_due_s = self._loop.time() + (CHECK_SECONDS if self._pending else PING_SECONDS)
        self._watch = self._loop.call_at(self._watch_due_s, self._check_timeouts)

    def _check_timeouts(self) -> None:
        # `_watch` stays set during the check. Otherwise, sending a `$cancel` would restart the measured silence.
        if not (self._pending or self._events or self._abandoned or self._line.count):
            self._watch = None
            return
        now_s = self._loop.time()
        if now_s - self._watch_due_s > CHECK_SECONDS and self._pauses < PAUSES_MAX:
            # The timer is late, so this process was paused. The node may have sent data that is still unread. Treat
            # the silence as no longer than `PING_SECONDS`, so that the node has time to reply to a ping.
            self._received_s = max(self._received_s, now_s - PING_SECONDS)
            self._pauses += 1
        silent_s = now_s - self._received_s
        if silent_s >= SILENT_SECONDS:
            self._end(f"the node has been silent for {silent_s:.0f} s")
            return
        self._check_abandoned()
        for number in [number for number, (_, due_s, *_) in self._pending.items() if due_s <= now_s]:
            answer, _, undo, is_cancelled = self._pending.pop(number)
            if not answer.done():
                answer.set_exception(NodeLost(f"{self.address} did not respond in time"))
                if not is_cancelled:
                    self._cancel(number, undo)
            if self._lost is not None:
                break
        if self._lost is not None:
            return
        # A call that was woken may have ended without using its room.
        self._admit()
        if silent_s >= PING_SECONDS and self._writing is None:
            self._writing = start_task(self._ping(), name=f"mufakat pings {self.address}")
        self._schedule_check()

    async def _ping(self) -> None:
        try:
            await self._socket.send_frame(b"", PING)
        except CONNECTION_ERRORS as error:
            self._end(f"the connection broke: {error}")
        finally:
            self._writing = None
        if self._outgoing or self._large:
            self._writing = start_task(self._write())


class WebSocketEvents(Events):
    def __init__(self, link: WebSocketLink, number: int, operation: str, on_late: OnLate) -> None:
        super().__init__(operation, on_late)
        self._link = link
        self._number = number
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def on_end(self, end: Exception) -> None:
        super().on_end(end)
        self._ended.set_result(None)

    def allow(self, count: int) -> None:
        if self._end is None and not self._is_closed:
            self._link.send_control("$credit", self._number, count=count)

    def move(self) -> None:
        if not self.is_moving and not self._is_closed:
            self._link.send_control("$drain", self._number)
        super().move()

    def close(self) -> list[dict[str, Any]]:
        if self._end is None and not self._is_closed:
            self._link.send_control("$cancel", self._number)
            self._link.await_late(self._ended)
        return super().close()


async def open_websocket(
    connector: Connector,
    address: str,
    headers: Mapping[str, str],
    node: str = "",
    *,
    via: str = "",
    parse_float: ParseFloat | None = None,
    on_lost: OnLost | None = None,
    on_health: OnHealth | None = None,
) -> WebSocketLink:
    """Connects to the node at `address`, such as `http://a:8000`.

    Args:
        node: the id of another node, to which the node at `address` forwards the connection.
        via: the id of an intermediate node. Needed if the node at `address` does not know the target `node`.
        on_lost: called when the connection is lost.
        on_health: called when `is_sick` changes. Without it, the node reports no changes.

    Raises:
        Unreachable: the connection failed or timed out.
        NoWebSocket: the server does not accept WebSockets.
        NotUpgraded: access was denied with status 401 or 403.
    """
    query = {"node": node, "via": via, "notices": "" if on_health is None else "1"}
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            socket = await connector.open_socket(address, {name: it for name, it in query.items() if it}, headers)
            try:
                ((_, status, greeting),) = _decode((await socket.receive()).data)
                if node and status >= 400:
                    raise NotRelayed(greeting)
                return WebSocketLink(address, socket, greeting, parse_float, on_lost, on_health)
            except BaseException:
                await socket.close()
                raise
    except NotUpgraded as error:
        if error.status in (401, 403):
            raise
        if error.status in TEMPORARY_STATUSES:
            raise Unreachable(f"{address} responded with status {error.status}") from error
        raise NoWebSocket(f"{address} rejected the WebSocket with status {error.status}") from error
    except KeyError as error:
        raise Unreachable(
            f"{address}: the greeting lacks {error}; if the node's release is old, upgrade it"
        ) from error
    except (OSError, TimeoutError, msgspec.MsgspecError, ValueError, TypeError) as error:
        raise Unreachable(f"{address}: {why(error)}") from error
