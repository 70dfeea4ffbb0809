"""Runs the requests of one stream (a client's WebSocket), each in its own task.

A request ends in one of these ways:

    normal operation      one response, with the same status and body as over HTTP
    streaming operation   events with status 100, then a final response
    `$cancel`             a response with status 499
    `$drain`              like `$cancel`, but a subscription first sends the events of a command in progress
    disconnect            the request is cancelled, as when an HTTP client disconnects

Flow control: each event uses one unit of *credit*. The client grants credit in the request, and more with `$credit`.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import aclosing, suppress
from functools import partial
from time import perf_counter
from typing import Annotated, Any

from aiohttp import WSCloseCode, WSMsgType, hdrs, web
from msgspec import DecodeError, Meta, Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.json import encode
from mufakat_server.common.loop_budget import WAKEUP_BUDGET
from mufakat_server.common.net.http_connection import usage_of
from mufakat_server.common.net.json_bodies import decode_body, has_hung_up
from mufakat_server.common.net.keepalive import set_tcp_options
from mufakat_server.common.net.middleware import CLIENT_CLOSED_REQUEST
from mufakat_server.common.settings.tokens import Token
from mufakat_server.common.shielding import shield
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.telemetry.metrics import RequestKind
from mufakat_server.common.yielding import in_batches
from mufakat_server.raft.requests.flow_control import ClientActivity, ClientQuota
from mufakat_server.services.base.api.call import CREDIT_MAX
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import AtOnce, Kind, Operation, Text
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.parts import Parts
from mufakat_server.services.cache.bodies import LARGE_OPERATIONS

from ..client_addresses import authority_of
from ..failures import to_api_error
from ..large_requests import decode_large
from ..large_responses import LargeResponse, hold_response, is_read
from .call import StreamCall
from .frames import (
    EVENT_STATUS,
    ID_MAX,
    SOCKET_ID,
    StreamRequest,
    encode_error,
    encode_response,
    only_request_in,
    requests_in,
)
from .intake import Intake
from .outbox import Credit, Outbox
from .waiting import RENEWALS, WaitingRequests, decode_wait

#: Maximum number of requests in progress on one stream. Waiting requests have their own limit.
REQUESTS_MAX = 10_000
#: How long a stopping node waits for the requests in progress on its streams.
LEAVE_SECONDS_MAX = 2.0

#: How long a client may take to read its last responses and acknowledge the close frame. On a busy host, a client
#: with thousands of pending responses needs about a second.
CLOSE_SECONDS_MAX = 2.0

#: Interval between pings. They keep the connection open through proxies that close it after an idle minute.
PING_SECONDS = 20.0
#: TCP_USER_TIMEOUT: the kernel closes the connection if sent data stays unacknowledged for this long. This detects
#: a dead client host. Pongs cannot do that, because a busy client may delay them indefinitely.
SILENCE_MS = 60_000

#: Control operations, which the stream handles itself.
CANCEL, CREDIT, DRAIN = "$cancel", "$credit", "$drain"

#: The web page offers this subprotocol, which relays pass on. The metrics count all reads of such a stream as one
#: operation, so that an open page does not look like the traffic of an application.
PAGE_SUBPROTOCOL = "mufakat.page"
PAGE_READ = RequestKind("node.page")

Find = Callable[[str, "Stream"], Operation]
Work = Callable[[StreamCall, Operation, StreamRequest], Any]

log = SparseLog(get_logger("services.http.stream"))


class CancelBody(Struct, forbid_unknown_fields=True):
    """The body of `$cancel` and `$drain`. `of` is the id of the target request."""

    of: Annotated[int, Meta(ge=1, le=ID_MAX)]


class CreditBody(CancelBody, forbid_unknown_fields=True):
    """The body of `$credit`, which allows the request `of` to send `count` more events."""

    count: Annotated[int, Meta(ge=1, le=CREDIT_MAX)]


class Stream:
    """One client's stream.

    Args:
        socket: a prepared WebSocket.
        token: the access token from the handshake.
        find: returns the operation for a name in a request, or raises `ApiError`.
        asked_from: the address of the client.
    """

    def __init__(
        self,
        context: NodeContext,
        request: web.Request,
        socket: web.WebSocketResponse,
        token: Token | None,
        find: Find,
        asked_from: str | None,
    ) -> None:
        self.context = context
        self.token = token
        self.asked_from = asked_from
        self.authority = authority_of(request.headers, request.transport, context.settings)
        self._request = request
        self._usage = usage_of(request.protocol)
        offered = request.headers.get(hdrs.SEC_WEBSOCKET_PROTOCOL, "")
        self._is_page = PAGE_SUBPROTOCOL in map(str.strip, offered.split(","))
        self._socket = socket
        self._find = find
        self.outbox = Outbox(request, socket, context, self.is_disconnected, self._on_overflow)
        self._asker = ClientActivity()
        #: This stream's flow control quotas. Each Raft group has one for renewals (True), and one for other commands.
        self._quotas: dict[tuple[str, bool], ClientQuota] = {}
        self._loop = asyncio.get_running_loop()
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._waiting = WaitingRequests()
        #: The credit of each streaming request, by request id.
        self._credits: dict[int, Credit] = {}
        #: The streaming requests, by request id.
        self._subscriptions: dict[int, StreamCall] = {}
        #: State that operations keep between requests of this stream, such as its unacknowledged queue messages.
        self.kept = Parts()
        #: Callbacks to run after the client disconnects.
        self._on_disconnect: list[Callable[[], None]] = []
        #: The timeout around the loop that reads frames, or None. At shutdown, it is made to expire to end the loop.
        self._listening: asyncio.Timeout | None = None
        #: The current message, from its start until the reading task has finished with it.
        self._current: object = None
        self._pinging: asyncio.TimerHandle
        #: Exists from a call of `wait_response` until the client's next frame.
        self._responded: asyncio.Event | None = None
        self._is_leaving = False

    def is_disconnected(self) -> bool:
        return has_hung_up(self._request, self.context.environment.is_hung_up)

    def on_disconnect(self, do: Callable[[], None]) -> None:
        self._on_disconnect.append(do)

    def quota_of(self, group: str, operation: str) -> ClientQuota:
        key = group, operation in RENEWALS
        quota = self._quotas.get(key)
        if quota is None:
            quota = self._quotas[key] = ClientQuota(self.context.sharing, self._asker)
        return quota

    async def wait_response(self) -> None:
        """Pings the client, and waits for any frame. Raises `ApiError` if the node is stopping."""
        if not self._is_leaving:
            if self._responded is None:
                self._responded = asyncio.Event()
                self.outbox.ping()
            await self._responded.wait()
        if self._is_leaving:
            raise refused("stopping")

    def notify(self, body: Any) -> None:
        """Sends a message that belongs to no request."""
        self.outbox.send(encode_response(SOCKET_ID, EVENT_STATUS, body))

    async def run(self, greeting: Any) -> None:
        """Serves requests until the client disconnects or `leave` is called."""
        self.notify(greeting)
        if (connection := self._socket.get_extra_info("socket")) is not None:
            set_tcp_options(connection, {"TCP_USER_TIMEOUT": SILENCE_MS})
        self._ping_later()
        try:
            await self._listen()
        except TimeoutError:
            await self._close(WSCloseCode.GOING_AWAY, b"this node stops; use another")
        except ApiError as error:
            # Stop reading after a protocol error, because later frames could be misinterpreted.
            self.outbox.send(encode_error(SOCKET_ID, error))
            await self._close(WSCloseCode.POLICY_VIOLATION)
        finally:
            self._pinging.cancel()
            # Clean up in a separate task, because a lost connection can cancel this task even during the cleanup.
            await shield(self.context.background.start("end a stream", self._end()))

    def _ping_later(self) -> None:
        self._pinging = self._loop.call_later(PING_SECONDS, self._ping)

    def _ping(self) -> None:
        self.outbox.ping()
        self._ping_later()

    async def _listen(self) -> None:
        """Reads frames. Raises `ApiError` for an invalid frame, and TimeoutError after `leave` is called."""
        intake = Intake(self._request, self.context.settings, self.context.large_requests)
        intake.preview(self._socket, self._begin_early)
        async with asyncio.timeout(None) as self._listening:
            try:
                async for message in self._socket:
                    is_begun, self._current = message is self._current, message
                    if self._responded is not None:
                        self._responded.set()
                        self._responded = None
                    if message.type is WSMsgType.BINARY:
                        raise bad_request("This frame is binary; send text.")
                    if intake.is_large(message):
                        await intake.claim(len(message.data))
                        await self._begin_large(message.data)
                    elif message.type is WSMsgType.TEXT and not is_begun:
                        await self._begin_all(requests_in(message.data))
                    elif message.type is WSMsgType.PING:
                        with suppress(ConnectionError):
                            await self._socket.pong(message.data)
                    # Otherwise an idle stream would keep its last frame in memory.
                    del message
                    self._current = None
            finally:
                self._listening = None
                intake.close()

    async def leave(self) -> None:
        """Makes `run` send the last responses and close the stream. Called at shutdown, after Raft has stopped."""
        self._is_leaving = True
        if self._responded is not None:
            self._responded.set()
        for credit in self._credits.values():
            credit.end()
        # Skip the disconnect callbacks, which would requeue the client's unacknowledged messages. The client is
        # still alive and can acknowledge them on another node.
        self._on_disconnect.clear()
        if self._tasks:
            await asyncio.wait(tuple(self._tasks.values()), timeout=LEAVE_SECONDS_MAX)
        # Let the reading task close the socket. If another task closes it, aiohttp does not wait for the client's
        # close frame, and a client that is still sending would lose the last responses.
        if self._listening is not None:
            self._listening.reschedule(0)

    async def _close(self, code: WSCloseCode, why: bytes = b"") -> None:
        """Flushes the remaining responses and sends a close frame. Aborts the connection on a timeout."""
        try:
            async with asyncio.timeout(CLOSE_SECONDS_MAX):
                await self.outbox.flush()
                await self._socket.close(code=code, message=why)
        except TimeoutError:
            self._abort()

    async def _end(self) -> None:
        """Cleans up after the stream has closed. Cancels the running requests, undoes the finished requests whose
        responses were never sent, and runs the disconnect callbacks."""
        tasks = tuple(self._tasks.values())
        async for task in in_batches(tasks):
            task.cancel()
        if left := [task for task in tasks if not task.done()]:
            await asyncio.wait(left)
        self.outbox.drop()
        for do in self._on_disconnect:
            do()

    def _on_overflow(self) -> None:
        log.warning("a client does not read its responses", "disconnected", address=self.asked_from)
        self._abort()

    def _abort(self) -> None:
        if self._request.transport is not None:
            self._request.transport.abort()

    # Requests

    def _begin_early(self, message: Any) -> None:
        """Starts a frame with one request before the reading task wakes. That task handles all other frames."""
        if self._current is not None or self.outbox.is_full or message.type is not WSMsgType.TEXT:
            return
        asked = only_request_in(message.data) if message.data.isascii() else None
        if asked is not None and asked.id not in self._tasks:
            self._current = message
            self._begin(asked, is_alone=True)

    async def _begin_all(self, requests: list[StreamRequest]) -> None:
        """Starts the requests of a frame. If a request id is not unique, starts none and raises `ApiError`."""
        ids = {asked.id for asked in requests}
        if len(ids) < len(requests) or not self._tasks.keys().isdisjoint(ids):
            ((twice, _),) = Counter([*self._tasks, *(asked.id for asked in requests)]).most_common(1)
            raise bad_request(f"The id {twice} is already in use; give each request a unique id.")
        # Most frames are short, and `in_batches` would cost as much as starting a request.
        for count, asked in enumerate(requests, 1):
            if self.outbox.is_full:
                await self.outbox.wait_room()
            self._begin(asked)
            if not count % WAKEUP_BUDGET:
                await asyncio.sleep(0)

    async def _begin_large(self, frame: bytes) -> None:
        """Starts the request of a large frame. Releases the frame's share of the budget when the request ends."""
        budget, size, task = self.context.large_requests, len(frame), None
        try:
            await self.context.body_budget.wait(size)
            asked = only_request_in(frame)
            if asked is None or asked.operation not in LARGE_OPERATIONS:
                await self._close(WSCloseCode.MESSAGE_TOO_BIG)
                return
            await self._begin_all([asked])
            task = self._tasks.get(asked.id)
        finally:
            if task is None:
                budget.release(size)
            else:
                task.add_done_callback(lambda _: budget.release(size))

    def _begin(self, asked: StreamRequest, *, is_alone: bool = False) -> None:
        self._usage.requests += 1
        try:
            if asked.operation.startswith("$"):
                self._handle_control(asked)
                return
            operation = self._find(asked.operation, self)
            if operation.at_once is not None and self._answer_at_once(asked, operation, operation.at_once, is_alone):
                return
            try:
                waits = operation.kind is Kind.EVENTS or (operation.has_wait and decode_wait(asked.body).wait)
            except DecodeError, RecursionError:
                # The request's task reports the invalid body.
                waits = False
            if waits or operation.name in RENEWALS:
                # The library renews without a wait if the renewals with one have reached their limit.
                self._waiting.add(asked.id, operation.name if waits else f"{operation.name} (no wait)")
                # Otherwise the body would keep its whole frame in memory during the wait.
                asked.body = asked.body.copy()
            elif len(self._tasks) - len(self._waiting.operations) >= REQUESTS_MAX:
                detail = (
                    f"This stream already has {REQUESTS_MAX} requests in progress (`stream_requests_max`); "
                    "wait for some responses. The request was not executed."
                )
                raise refused("overloaded", detail, limit="stream_requests_max", limit_value=REQUESTS_MAX)
        except ApiError as error:
            self.outbox.send(encode_error(asked.id, error))
            return
        work: Work = self._execute
        if operation.kind is Kind.EVENTS:
            # A `$credit` in the same frame is handled before the task starts.
            work, self._credits[asked.id] = self._stream_events, Credit(asked.options.credit)
        self._tasks[asked.id] = self._loop.create_task(self._answer(asked, operation, work), name=operation.name)

    def _answer_at_once(self, asked: StreamRequest, operation: Operation, at_once: AtOnce, is_alone: bool) -> bool:
        """Returns False if the caller must start a task for the request."""
        if self.context.starting or self.context.damaged:
            return False
        status, began, call = 200, perf_counter(), StreamCall(self, operation.group, asked)
        try:
            answer = at_once(call, decode_body(bytes(asked.body), operation.body))
            if answer is None:
                return False
            encoded = b"" if call.has_large_answer else encode([(asked.id, 200, answer)])
            if not encoded or len(encoded) > self.outbox.small_bytes_max:
                if missing := self._send_counted(call, operation, asked.id, answer, encoded[1:-1]):
                    work = partial(self._execute, wait_bytes=missing)
                    self._tasks[asked.id] = self._loop.create_task(self._answer(asked, operation, work))
                    return True
            elif is_alone:
                self.outbox.send_now(encoded)
            else:
                self.outbox.send(encoded[1:-1])
        except Exception as error:
            refusal = to_api_error(error, operation)
            status = refusal.status
            call.try_hold(0)
            self.outbox.send(encode_error(asked.id, refusal))
        self._count(operation, status, perf_counter() - began, is_declined=False)
        return True

    def _handle_control(self, asked: StreamRequest) -> None:
        """Handles a control operation. Raises `ApiError` for an invalid request."""
        if asked.operation in (CANCEL, DRAIN):
            of = decode_body(bytes(asked.body), CancelBody).of
            if exists := of in self._tasks:
                # Let the target task start first. If it were cancelled before it starts, it would never send its 499.
                self._loop.call_soon(self._cancel if asked.operation == CANCEL else self._drain, of)
        elif asked.operation == CREDIT:
            grant = decode_body(bytes(asked.body), CreditBody)
            credit = self._credits.get(grant.of)
            exists = credit is not None
            if credit is not None:
                credit.add(grant.count)
        else:
            detail = f"A stream accepts only `{CANCEL}`, `{CREDIT}`, `{DRAIN}` and operation names."
            raise refused("no_such_route", detail)
        answer = {"ok": True} if exists else {"ok": False, "reason": "not_under_way"}
        self.outbox.send(encode_response(asked.id, 200, answer))

    def _cancel(self, of: int) -> None:
        task = self._tasks.get(of)
        if task is not None:
            task.cancel()

    def _drain(self, of: int) -> None:
        """Ends a subscription between two commands. A cancelled dequeue would have to requeue its messages, which
        changes their order, and which a node with a stuck disk cannot do."""
        if (call := self._subscriptions.get(of)) is not None:
            call.is_over = True
            if not call.has_proposed:
                self._cancel(of)

    async def _answer(self, asked: StreamRequest, operation: Operation, work: Work) -> None:
        """Runs a request and queues its response or its error."""
        began = perf_counter()
        call = StreamCall(self, operation.group, asked)
        status, encoded, is_declined = 200, b"", False
        try:
            while True:
                answer = await work(call, operation, asked)
                encoded = b"" if call.has_large_answer else encode_response(asked.id, status, answer)
                if encoded and len(encoded) <= self.outbox.small_bytes_max:
                    break
                missing, encoded = self._send_counted(call, operation, asked.id, answer, encoded), b""
                if not missing:
                    break
                del answer
                call.has_large_answer = False
                await call.wait_hold(missing)
            is_declined = not getattr(answer, "ok", True)
        except (Exception, asyncio.CancelledError) as error:
            call.is_over = True
            # Undo the operation's effect, if it had one, because the client receives an error.
            if call.undo is not None:
                call.undo()
                call.undo = None
            refusal = to_api_error(error, operation) if isinstance(error, Exception) else refused("cancelled")
            status, encoded = refusal.status, encode_error(asked.id, refusal)
        finally:
            if call.hold is not None:
                call.hold.resize(0)
            del self._tasks[asked.id]
            if asked.id in self._waiting.operations:
                self._waiting.remove(asked.id)
        if encoded:
            self.outbox.send(encoded, call.undo, is_urgent=operation.name in RENEWALS)
        self._count(operation, status, perf_counter() - began, is_declined=is_declined)

    def _send_counted(self, call: StreamCall, operation: Operation, id: int, answer: Any, encoded: bytes) -> int:
        """Queues a response that needs the node's budget. `encoded` is empty for `Call.has_large_answer`.
        Returns 0, or the size for which a read must wait before it runs again."""
        frame = LargeResponse(b"[", encoded, b"]") if encoded else LargeResponse.sharing_values([[id, 200, answer]])
        if not hold_response(call, operation, len(frame)):
            return len(frame)
        hold = call.open_hold()
        if not encoded or (self.outbox.is_full and is_read(operation)):
            self.outbox.send_large(frame, hold)
            call.hold = None
        else:
            self.outbox.send(encoded, call.undo, is_urgent=operation.name in RENEWALS)
            self.outbox.take_over(hold)
        return 0

    def _count(self, operation: Operation, status: int, seconds: float, *, is_declined: bool) -> None:
        metrics = self.context.metrics
        if self._is_page and is_read(operation):
            metrics.requests[PAGE_READ, status].observe(seconds)
            return
        metrics.mufakat_stream_request_seconds.labels(operation.name, str(status)).observe(seconds)
        if is_declined:
            metrics.declined[operation.name] += 1
        elif status == CLIENT_CLOSED_REQUEST and operation.kind is Kind.ANSWER:
            self.context.note_client_left(operation.name, operation.group)

    async def _execute(
        self, call: StreamCall, operation: Operation, asked: StreamRequest, wait_bytes: int = 0
    ) -> Any:
        if wait_bytes and call.hold is None:
            await call.wait_hold(wait_bytes)
        if operation.name in LARGE_OPERATIONS and len(memoryview(asked.body)) > self.context.settings.body_bytes_max:
            body = await decode_large(memoryview(asked.body), operation.body, self.context)
        else:
            body = decode_body(bytes(asked.body), operation.body)
        if self.context.starting or self.context.damaged:
            await self.context.wait_started(operation.group, call.deadline_ms)
        answer = await operation.carry_out(call, body)
        return answer.body.decode() if type(answer) is Text else answer

    async def _stream_events(self, call: StreamCall, operation: Operation, asked: StreamRequest) -> Any:
        """Sends the events of a streaming operation while the client grants credit."""
        credit = call.credit = self._credits[asked.id]
        self._subscriptions[asked.id] = call
        try:
            body = decode_body(bytes(asked.body), operation.body)
            await self.context.wait_started(operation.group, call.deadline_ms)
            async with aclosing(operation.carry_out(call, body)) as events:
                async for batch in events:
                    for event in batch:
                        if not await credit.take():
                            raise refused("stopping")
                        payload = {"event": event.name, "position": event.position, "data": event.data}
                        self.outbox.send(encode_response(asked.id, EVENT_STATUS, payload), event.undo)
                        del event, payload
                    # Otherwise each idle subscription would keep its last events in memory.
                    batch.clear()
                    if call.hold is not None:
                        self.outbox.take_over(call.hold)
                    await self.outbox.wait_capacity()
            return {"ok": True}
        finally:
            del self._credits[asked.id], self._subscriptions[asked.id]
