"""Connects to a node over plain HTTP, with one request per call. This is the fallback if a proxy blocks WebSockets.

Consumers use long polling. Watchers read server-sent events (HTML standard, section 9.2).

HTTP has no pings. During a long request, the link requests `/health` to tell a slow node from a frozen one.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from io import BytesIO
from typing import Any

import msgspec
from aiohttp import (
    ClientConnectorError,
    ClientError,
    ClientResponse,
    ClientSession,
    ClientTimeout,
    ConnectionTimeoutError,
)

from .._runtime.tasks import start_task
from .._values.encoding import encode
from .link import (
    ANSWER_SECONDS,
    CONNECT_SECONDS,
    RENEWALS,
    SICK_COMMENT,
    SICK_HEADER,
    Answer,
    Ended,
    Events,
    Health,
    NodeLost,
    OnHealth,
    OnLate,
    ParseFloat,
    Reader,
    Undo,
    Unreachable,
    call_undo,
    deliveries_in,
    timeout_ms,
    why,
)

#: Duration of one long poll of a consumer.
WAIT_SECONDS = 20.0
#: Timeout of a long poll on a slow node.
POLL_SECONDS_MAX = 30.0
#: A request that takes this long triggers a health check. The check is repeated at this interval.
PROBE_SECONDS = 1.0
#: After this many failed health checks in a row, a request stops waiting.
FAILED_PROBES_MAX = 2
#: Read timeout of a watch. A node sends an event or a keep-alive comment at least twice in this time.
SILENT_SECONDS = 20.0
#: If a caller is cancelled, the client still waits this long for the response, to undo its effect (for example, to
#: release a granted lock). If no response comes, the client disconnects, and the node undoes the request itself.
UNDO_WAIT_SECONDS = 0.5
#: Maximum number of messages per long poll.
TAKEN_MAX = 100
#: A larger body is written in parts. aiohttp would warn that it blocks the event loop.
WHOLE_BODY_BYTES_MAX = 1 << 20

#: The operations that use GET. All other operations use POST.
GET_OPERATIONS = frozenset({
    "lock.status", "lock.list", "lock.graph", "queue.stats", "queue.list", "queue.peek", "cache.read", "cache.line",
    "cache.lines", "cache.watch", "queue.schedules", "queue.moves", "queue.sweeps", "admin.members", "admin.backup",
    "admin.hash", "admin.limits", "admin.connections", "cache.elements", "cache.eviction", "cache.largest",
    "cache.slowlog", "lock.watch", "admin.payload_check", "queue.activity", "queue.exceptions", "queue.groups",
    "queue.sources", "queue.job", "queue.batch", "queue.batches",
})  # fmt: skip

_POLLS_ADVICE = "allow WebSockets, or raise the limit of open files"
_json = msgspec.json
_MOVED = "the subscription moves to another node"

logger: logging.Logger = logging.getLogger("mufakat")


class Sessions:
    """The connection pools for renewals and health checks, for other requests that a node answers at once, and for
    requests that wait. A full pool thus delays nothing that a lock or a message depends on."""

    def __init__(self, urgent: ClientSession, quick: ClientSession, polling: ClientSession) -> None:
        self.urgent = urgent
        self.quick = quick
        self.polling = polling
        #: The size of the pool `polling`, or 0 if it is unlimited.
        self.polls_max: int = polling.connector.limit if polling.connector else 0
        #: Number of requests that have a connection of that pool, or wait for one.
        self._polls = 0
        #: Number of watches among these requests.
        self._watches = 0
        self._has_warned = False

    @property
    def is_full(self) -> bool:
        return 0 < self.polls_max <= self._polls

    def no_room(self) -> Answer:
        """Returns the rejection of a waiting request that is not sent. It is retried like a node's 429."""
        detail = (
            f"This client already has {self.polls_max} waiting requests (`http_waiting_max`); {_POLLS_ADVICE}. "
            "The request was not executed."
        )
        limit = {"limit": "http_waiting_max", "limit_value": self.polls_max}
        return Answer(429, {"ok": False, "reason": "overloaded", "detail": detail, **limit})

    @contextmanager
    def counting_poll(self) -> Iterator[None]:
        if self.is_full and not self._has_warned:
            self._has_warned = True
            warning = "more than %d requests wait over plain HTTP (`http_waiting_max`), so some are delayed: %s"
            logger.warning(warning, self.polls_max, _POLLS_ADVICE)
        self._polls += 1
        try:
            yield
        finally:
            self._polls -= 1

    @contextmanager
    def counting_watch(self) -> Iterator[None]:
        """Raises `Ended` if watches have all connections. They do not end, so a further one would wait forever."""
        if 0 < self.polls_max <= self._watches:
            raise Ended(self.no_room())
        self._watches += 1
        try:
            with self.counting_poll():
                yield
        finally:
            self._watches -= 1


class HttpLink:
    """An HTTP connection to one node, with the same interface as `WebSocketLink`."""

    def __init__(
        self,
        sessions: Sessions,
        address: str,
        headers: Mapping[str, str],
        health: Health,
        parse_float: ParseFloat | None,
        on_health: OnHealth | None = None,
    ) -> None:
        self._node = health.node
        self.address = address
        self.groups: frozenset[str] = health.groups
        self.cluster: str | None = health.cluster
        self.site: Mapping[str, Sequence[str]] = {}
        self.is_open: bool = True
        #: True if the latest response has asked the client to use another node.
        self.is_sick: bool = health.is_sick
        self._on_health = on_health
        self._sessions = sessions
        self._headers = headers
        self._read = Reader(parse_float).body
        self._events: dict[HttpEvents, None] = {}
        #: The timeouts of the late requests. Each successful health check restarts them.
        self._late: dict[asyncio.Timeout, None] = {}
        self._probing: asyncio.Task[None] | None = None

    @property
    def subscriptions(self) -> Iterable[Events]:
        return self._events

    def note_health(self, *, is_sick: bool) -> None:
        was_sick, self.is_sick = self.is_sick, is_sick
        if is_sick != was_sick and self._on_health is not None:
            self._on_health()

    def has_room(self, operation: str, wait: float) -> bool:
        """Returns True, because a request waits in its pool of connections."""
        return True

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any],
        key: str | None,
        seconds: float,
        undo: Undo | None = None,
        wait: float = 0.0,
    ) -> Answer:
        """See `WebSocketLink.ask`."""
        ask = self._poll if wait else self._ask
        if undo is None:
            return await ask(operation, body, key, seconds, wait)
        asking = start_task(ask(operation, body, key, seconds, wait), name=f"mufakat calls {operation}")
        try:
            # Unlike `asyncio.shield`, this does not log a later failure of the task.
            await asyncio.wait([asking])
        except asyncio.CancelledError:
            asyncio.get_running_loop().call_later(UNDO_WAIT_SECONDS, asking.cancel)
            asking.add_done_callback(partial(call_undo, undo))
            raise
        return asking.result()

    async def _poll(
        self, operation: str, body: Mapping[str, Any], key: str | None, seconds: float, wait: float
    ) -> Answer:
        if operation == "cache.renew" and self._sessions.is_full:
            # Other requests can wait for a connection, but the lease would expire meanwhile.
            return self._sessions.no_room()
        with self._sessions.counting_poll():
            return await self._ask(operation, body, key, seconds, wait)

    async def _ask(
        self, operation: str, body: Mapping[str, Any], key: str | None, seconds: float, wait: float
    ) -> Answer:
        headers = {} if key is None else {"Idempotency-Key": key}
        headers["Mufakat-Timeout-Ms"] = str(timeout_ms(seconds))
        # Encode outside the `try`, so that an invalid body raises its own error instead of `NodeLost`.
        request = self.request(operation, body, headers, waits=wait > 0)
        try:
            async with asyncio.timeout(seconds), self._while_alive(wait), request as response:
                if response.status == 413 and response.content_type != "application/json":
                    detail = f"A proxy for {self.address} rejected the request as too large; send less data."
                    return Answer(413, {"ok": False, "reason": "too_large", "detail": detail})
                fields = self._read(await response.read())
                if response.status == 200:
                    self.note_health(is_sick=SICK_HEADER in response.headers)
                if (after := response.headers.get("Retry-After", "")).isdecimal():
                    fields["retry_after_s"] = int(after)
                return Answer(response.status, fields)
        except (ClientConnectorError, ConnectionTimeoutError) as error:
            detail = f"{self.address} cannot be reached: {why(error)}"
            return Answer(503, {"ok": False, "reason": "", "detail": detail})
        except (OSError, ClientError, TimeoutError, ValueError, msgspec.DecodeError) as error:
            raise NodeLost(f"{self.address}: {why(error)}") from error

    @asynccontextmanager
    async def _while_alive(self, wait: float) -> AsyncIterator[None]:
        """Raises TimeoutError if the node fails health checks, or after `wait` passes none for `ANSWER_SECONDS`."""
        async with asyncio.timeout(wait + ANSWER_SECONDS) as timeout:
            timer = asyncio.get_running_loop().call_later(PROBE_SECONDS, self._on_late, timeout)
            try:
                yield
            finally:
                timer.cancel()
                self._late.pop(timeout, None)
                if self._probing is not None and not self._late:
                    self._probing.cancel()
                    self._probing = None

    def _on_late(self, timeout: asyncio.Timeout) -> None:
        self._late[timeout] = None
        if self._probing is None:
            self._probing = start_task(self._probe(), name=f"mufakat probes {self.address}")

    async def _probe(self) -> None:
        loop, failures = asyncio.get_running_loop(), 0
        while self.is_open:
            try:
                health = await read_health(self._sessions.urgent, self.address, self._headers)
            except Unreachable:
                failures += 1
                for timeout in self._late if failures >= FAILED_PROBES_MAX else ():
                    if not timeout.expired():
                        timeout.reschedule(0)
            else:
                if health.node != self._node:
                    # A load balancer is in between. The health of one node says nothing about a request at another.
                    return
                failures = 0
                self.note_health(is_sick=health.is_sick)
                for timeout in self._late:
                    if not timeout.expired():
                        timeout.reschedule(max(timeout.when() or 0.0, loop.time() + ANSWER_SECONDS))
            await asyncio.sleep(PROBE_SECONDS)

    def request(self, operation: str, body: Mapping[str, Any], headers: Mapping[str, str], *, waits: bool) -> Any:
        """Returns the HTTP request for an operation, as an async context manager."""
        url = f"{self.address}/{operation.replace('.', '/')}"
        sessions = self._sessions
        session = sessions.polling if waits else sessions.urgent if operation in RENEWALS else sessions.quick
        timeout = ClientTimeout(total=None, sock_connect=CONNECT_SECONDS)
        if operation in GET_OPERATIONS:
            query = {name: str(value) for name, value in body.items()}
            return session.get(url, params=query, headers={**self._headers, **headers}, timeout=timeout)
        sent = {**self._headers, **headers, "Content-Type": "application/json"}
        data = encode(body)
        content = BytesIO(data) if len(data) > WHOLE_BODY_BYTES_MAX else data
        return session.post(url, data=content, headers=sent, timeout=timeout)

    def subscribe(self, operation: str, body: Mapping[str, Any], credit: int, on_late: OnLate) -> HttpEvents:
        """See `WebSocketLink.subscribe`."""
        # This link has no lasting connection that could break. So `is_open` is False only after the client closed.
        if not self.is_open:
            raise NodeLost(f"{self.address}: the client was closed")
        source = self._messages if operation == "queue.consume" else self._watched
        events = HttpEvents(operation, credit, on_late)
        self._events[events] = None
        events.begin(source(events, operation, body)).add_done_callback(lambda _: self._events.pop(events))
        return events

    async def close(self) -> None:
        self.is_open = False
        for each in tuple(self._events):
            each.close()

    async def _messages(
        self, events: HttpEvents, operation: str, body: Mapping[str, Any]
    ) -> AsyncIterator[dict[str, Any]]:
        while True:
            count = min(await events.wait_credit(), TAKEN_MAX)
            if events.is_moving:
                raise NodeLost(_MOVED)
            asked = {**body, "max": count, "wait": WAIT_SECONDS}
            answer = await self.ask("queue.deq", asked, None, POLL_SECONDS_MAX, events.undo, WAIT_SECONDS)
            if answer.status != 200:
                raise Ended(answer)
            for message in deliveries_in(answer.body):
                yield {"event": "message", "position": "", "data": message}

    async def _watched(
        self, events: HttpEvents, operation: str, body: Mapping[str, Any]
    ) -> AsyncIterator[dict[str, Any]]:
        events.is_unanswered = True
        try:
            with self._sessions.counting_watch():
                async with AsyncExitStack() as stack:
                    # A frozen node accepts the connection, but never responds.
                    async with self._while_alive(SILENT_SECONDS):
                        response = await stack.enter_async_context(self.request(operation, body, {}, waits=True))
                    events.is_unanswered = False
                    if response.status != 200:
                        raise Ended(Answer(response.status, self._read(await response.read())))
                    async for event in _server_sent(response, partial(self.note_health, is_sick=True)):
                        yield event
        except (OSError, ClientError, TimeoutError, ValueError, msgspec.DecodeError) as error:
            raise NodeLost(f"{self.address}: {why(error)}") from error
        raise NodeLost(f"{self.address} closed the connection")


class HttpEvents(Events):
    """The events of one subscription. A task fetches them while it has *credit*: room for more events."""

    def __init__(self, operation: str, credit: int, on_late: OnLate) -> None:
        super().__init__(operation, on_late)
        self._credit = credit
        self._has_credit = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def begin(self, source: AsyncIterator[dict[str, Any]]) -> asyncio.Task[None]:
        self._task = start_task(self._take(source), name="mufakat fetches events")
        return self._task

    def allow(self, count: int) -> None:
        self._credit += count
        self._has_credit.set()

    def undo(self, answer: Mapping[str, Any] | None) -> None:
        """Passes the messages of a cancelled long poll to the callback `on_late`, which requeues them."""
        for message in deliveries_in(answer or {}):
            self._on_late({"event": "message", "position": "", "data": message})

    async def wait_credit(self) -> int:
        """Waits for credit, and returns the number of events that may be delivered."""
        while not self._credit:
            self._has_credit.clear()
            await self._has_credit.wait()
        return self._credit

    def move(self) -> None:
        super().move()
        # A consumer finishes its long poll, because a disconnect could lose a response with messages.
        if self.operation != "queue.consume" and self._task is not None:
            self._task.cancel()
            self.on_end(NodeLost(_MOVED))

    def close(self) -> list[dict[str, Any]]:
        if self._task is not None:
            self._task.cancel()
        self.on_end(self._end or NodeLost("the subscription was closed"))
        return super().close()

    async def _take(self, source: AsyncIterator[dict[str, Any]]) -> None:
        try:
            async for event in source:
                await self.wait_credit()
                self._credit -= 1
                self.on_event(event)
        except Exception as end:
            self.on_end(end)


async def _server_sent(response: ClientResponse, on_sick: Callable[[], None]) -> AsyncIterator[dict[str, Any]]:
    """Parses server-sent events, and yields them in the format of WebSocket events."""
    fields: dict[str, str] = {}
    while True:
        async with asyncio.timeout(SILENT_SECONDS):
            line = (await response.content.readline()).decode()
        if not line:
            return
        name, _, value = line.rstrip("\r\n").partition(":")
        if name:
            fields[name] = value.removeprefix(" ")
        elif value.strip() == SICK_COMMENT:
            on_sick()
        elif "data" in fields:
            data = _json.decode(fields["data"])
            yield {"event": fields.get("event", "message"), "position": fields.get("id", ""), "data": data}
            fields = {}


async def read_health(session: ClientSession, address: str, headers: Mapping[str, str]) -> Health:
    """Returns the identity of the node at `address`. Raises `Unreachable`."""
    try:
        async with asyncio.timeout(CONNECT_SECONDS), session.get(f"{address}/health", headers=headers) as response:
            health = _json.decode(await response.read(), type=dict[str, Any])
            is_sick = SICK_HEADER in response.headers
            return Health(health.get("id"), frozenset(health["groups"]), health.get("cluster"), is_sick)
    except (msgspec.MsgspecError, KeyError, TypeError) as error:
        raise Unreachable(f"{address} is not the client port of a node") from error
    except (OSError, ClientError, TimeoutError) as error:
        raise Unreachable(f"{address}: {why(error)}") from error
