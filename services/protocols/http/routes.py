"""Serves the API operations, such as `lock.acquire`, as HTTP routes.

A returned value becomes a 200 response, and an exception becomes an error response. A client that disconnects
cancels its operation. An operation may set an undo hook (`Call.undo`), for example to release the lock that it
acquired. The hook runs if the response cannot be sent.

A request takes one of two paths, and both send the same bytes:
- The fast path (`FastPath`) skips aiohttp's router and middleware. It takes short, complete, authorized requests
  for operations that return JSON.
- All other requests go through the middleware to the handlers of `routes_of`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import aclosing
from functools import partial
from http import HTTPStatus
from time import perf_counter
from typing import Any

from aiohttp import hdrs, web
from aiohttp.helpers import rfc822_formatted_time
from aiohttp.http import SERVER_SOFTWARE, RawRequestMessage
from aiohttp.web_protocol import RequestHandler
from multidict import CIMultiDictProxy, istr

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.json import encode
from mufakat_server.common.loop_budget import SHORT_BODY_BYTES_MAX
from mufakat_server.common.net.http_connection import FastHandler, HttpConnection, note_token
from mufakat_server.common.net.json_bodies import (
    JSON_CONTENT_TYPE,
    JSON_END,
    body_as,
    encoded_response,
    has_hung_up,
    query_as,
    read_body,
    read_query,
)
from mufakat_server.common.net.middleware import CLIENT_CLOSED_REQUEST
from mufakat_server.services.base.api.call import TIMEOUT_DIGITS_MAX, Call
from mufakat_server.services.base.api.operation import GET, File, Kind, Operation, Right, Text
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.response_budget import SMALL_BYTES_MAX, Reader
from mufakat_server.services.base.replicated.command import Command, ResultT
from mufakat_server.services.base.replicated.machine import MachineT
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.cache.bodies import LARGE_OPERATIONS

from .client_addresses import authority_of, client_of
from .events import LAST_EVENT_ID, stream_events
from .failures import to_api_error
from .guard import Guard, check_own_page, check_token, token_of
from .large_requests import large_body
from .large_responses import LargeResponse, hold_response
from .sickness import sick_headers

#: A file download is aborted if the client reads nothing for this long, to free the memory that it holds.
FILE_STALL_SECONDS_MAX = 30.0

#: The key under which an aiohttp application stores the context of its node.
CONTEXT: web.AppKey[NodeContext] = web.AppKey("host", NodeContext)

#: The key under which an aiohttp application stores its `FastPath`, so that the listener can find it.
FAST_PATH: web.AppKey[FastPath] = web.AppKey("fast path")

IDEMPOTENCY_KEY = istr("Idempotency-Key")
#: The time that the client waits for the response.
TIMEOUT_HEADER = "Mufakat-Timeout-Ms"
_STATUS = {status.value: f"{status.value} {status.phrase}" for status in HTTPStatus}

#: Flow control (`raft.requests.flow_control`) treats all HTTP clients as one client, which this object identifies.
HTTP = object()

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class HttpCall(Call[MachineT]):
    __slots__ = ("_connection", "_headers", "_method")

    def __init__(
        self,
        context: NodeContext,
        group: str,
        method: str,
        headers: CIMultiDictProxy[str],
        connection: RequestHandler,
        needed: Right,
    ) -> None:
        token = None
        if context.tokens.are_required:
            token = token_of(headers, context.tokens)
            # The token may have been revoked since the guard's check, and a call without a token has all rights.
            check_token(token, needed)
            note_token(connection, token)
        super().__init__(context, group, token)
        self._method = method
        self._headers = headers
        self._connection = connection
        if TIMEOUT_HEADER in headers:
            text = headers[TIMEOUT_HEADER].strip()
            if not (text.isascii() and text.isdecimal() and len(text) <= TIMEOUT_DIGITS_MAX):
                raise bad_request(f"The header {TIMEOUT_HEADER} must be a number of milliseconds, such as 10000.")
            self.deadline_ms = context.environment.clock_ms() + int(text)

    @property
    def given_key(self) -> str | None:
        return self._headers.get(IDEMPOTENCY_KEY)

    @property
    def asked_from(self) -> str | None:
        if client := client_of(self._headers, self.context.settings):
            return client
        peer = self._connection.peername
        return str(peer[0]) if isinstance(peer, tuple) else peer

    @property
    def authority(self) -> str:
        return authority_of(self._headers, self._connection.transport, self.context.settings)

    @property
    def accept(self) -> str:
        return self._headers.get(hdrs.ACCEPT, "")

    def replicate_at(
        self, node: Replica, command: Command[ResultT], asked: Command | None = None, *, step: int = 0
    ) -> Coroutine[Any, Any, ResultT]:
        self.context.sharing.on_command(HTTP)
        return super().replicate_at(node, command, asked, step=step)

    def is_disconnected(self) -> bool:
        return has_hung_up(self._connection, self.context.environment.is_hung_up)

    def reader(self) -> Reader:
        return Reader(self._connection.transport)

    @property
    def is_connected(self) -> bool:
        """Whether the connection is still open, so that written data may reach the client."""
        transport = self._connection.transport
        return transport is not None and not transport.is_closing()

    def check_same_origin(self) -> None:
        if self._method == GET:
            check_own_page(self._headers)


def routes_of(operations: Iterable[Operation], context: NodeContext) -> list[web.RouteDef]:
    handlers = [(each, _handler(each, context)) for each in operations]
    return [_route(each, path, handler) for each, handler in handlers for path in each.paths]


def _route(operation: Operation, path: str, handler: Handler) -> web.RouteDef:
    if operation.at.method == GET:
        return web.get(path, handler, allow_head=operation.has_head)
    return web.post(path, handler)


def _handler(operation: Operation, context: NodeContext) -> Handler:
    answer = {Kind.ANSWER: _answer, Kind.EVENTS: _send_events, Kind.FILE: _send_file}[operation.kind]

    async def respond(request: web.Request, body: Any) -> web.StreamResponse:
        call = HttpCall(context, operation.group, request.method, request.headers, request.protocol, operation.right)
        return await answer(request, operation, call, body)

    async def handle(request: web.Request) -> web.StreamResponse:
        if operation.name in LARGE_OPERATIONS:
            length = request.content_length
            if length is None or length > context.settings.body_bytes_max:
                async with large_body(request, operation.body, context) as body:
                    return await respond(request, body)
        return await respond(request, await _read(request, operation, context))

    return handle


async def _read(request: web.Request, operation: Operation, context: NodeContext) -> Any:
    """Decodes the query or the body into the request struct of the operation."""
    kind = operation.body
    if not kind.__struct_fields__:
        return kind()
    if operation.at.method == GET:
        return read_query(request, kind)
    return await read_body(request, kind, context.body_budget)


async def _answer(request: web.Request, operation: Operation, call: HttpCall, body: Any) -> web.StreamResponse:
    answer, content = await execute(operation, call, body)
    response: web.StreamResponse
    if isinstance(content, LargeResponse):
        response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: JSON_CONTENT_TYPE, hdrs.CACHE_CONTROL: "no-store"})
        response.headers.update(sick_headers(call.context))
        await deliver(call, partial(write_large, request, response, call, content, JSON_END))
    elif type(answer) is Text:
        return web.Response(body=content, headers={hdrs.CONTENT_TYPE: answer.content_type})
    else:
        response = encoded_response(content)
        if call.context.host_state.verdict.avoided:
            response.headers.update(sick_headers(call.context))
        if call.undo is not None:
            await deliver(call, partial(write, request, response))
    # The success metric is (status 200 count) minus (`"ok": false` count). The middleware counts the 200 only after
    # this function returns. So do not await after the next line, or a Prometheus scrape could see too few successes.
    count_declined(operation, call.context, answer)
    return response


async def execute(operation: Operation, call: HttpCall, body: Any) -> tuple[Any, bytes | LargeResponse]:
    """Runs the operation and returns its result and the encoded body. The caller must pass a large body to
    `deliver`, which releases its hold. On any failure, runs the undo hook."""
    try:
        if call.context.starting or call.context.damaged:
            await call.context.wait_started(operation.group, call.deadline_ms)
        while True:
            answer = await operation.carry_out(call, body)
            if call.has_large_answer:
                large = LargeResponse.sharing_values(answer)
            else:
                content = answer.body if type(answer) is Text else encode(answer)
                if len(content) <= SMALL_BYTES_MAX or type(answer) is Text:
                    if call.hold is not None:
                        call.hold.resize(0)
                    return answer, content
                large = LargeResponse(content)
                del content
            if hold_response(call, operation, size := len(large)):
                # The result has a second copy of the payloads, and only `count_declined` still needs it.
                return None if getattr(answer, "ok", True) else answer, large
            del answer, large
            call.has_large_answer = False
            await call.wait_hold(size)
    except BaseException as error:
        abandon(call)
        if isinstance(error, asyncio.CancelledError):
            call.context.note_client_left(operation.name, operation.group)
        raise


def abandon(call: HttpCall) -> None:
    """Ends a request that has failed before its response."""
    if call.hold is not None:
        call.hold.resize(0)
    if call.undo is not None:
        call.undo()


async def deliver(call: HttpCall, write: Callable[[], Awaitable[None]]) -> None:
    """Sends the response with `write`, and releases its hold. Runs the undo hook if it did not reach the client."""
    is_delivered = False
    # Check before writing. A disconnect after the write proves nothing: the client may have read the response.
    was_connected = not call.is_disconnected()
    try:
        await write()
        is_delivered = was_connected and call.is_connected
    except ConnectionError:
        # Ignore the error. aiohttp gets it again when it finishes the response, and treats it as a disconnect.
        pass
    finally:
        if call.hold is not None:
            call.hold.resize(0)
        if not is_delivered and call.undo is not None:
            call.undo()


async def write(request: web.Request, response: web.Response) -> None:
    await response.prepare(request)
    await response.write_eof()


async def write_large(
    request: web.Request, response: web.StreamResponse, call: HttpCall, large: LargeResponse, end: bytes = b""
) -> None:
    response.content_length = len(large) + len(end)
    await response.prepare(request)
    await large.send(response.write, call.open_hold().reader, call.context.settings)
    await response.write_eof(end)


def count_declined(operation: Operation, context: NodeContext, answer: Any) -> None:
    """Counts an `"ok": false` response. Its status is 200, so the status does not distinguish it from a success."""
    if not getattr(answer, "ok", True):
        context.metrics.declined[operation.name] += 1


async def _send_events(request: web.Request, operation: Operation, call: HttpCall, body: Any) -> web.StreamResponse:
    since = request.headers.get(LAST_EVENT_ID)
    if since:
        body.since = since
    await call.context.wait_started(operation.group, call.deadline_ms)
    async with aclosing(operation.carry_out(call, body)) as events:
        return await stream_events(request, events, call.context.host_state.verdict)


async def _send_file(request: web.Request, operation: Operation, call: HttpCall, body: Any) -> web.StreamResponse:
    async with aclosing(operation.carry_out(call, body)) as parts:
        file: File = await anext(parts)
        response = web.StreamResponse(
            headers={
                hdrs.CONTENT_TYPE: file.content_type,
                hdrs.CONTENT_DISPOSITION: f'attachment; filename="{file.name}"',
            }
        )
        response.enable_chunked_encoding()
        await response.prepare(request)
        async for part in parts:
            async with asyncio.timeout(FILE_STALL_SECONDS_MAX):
                await response.write(part)
        await response.write_eof()
        return response


class FastPath:
    """Selects the fast-path handler for a request. Implements `common.net.http_connection.Find`."""

    def __init__(self, context: NodeContext, table: Table, guard: Guard) -> None:
        self._guard = guard
        self._body_bytes_max = context.settings.body_bytes_max
        self._operations = {
            (each.at.method, path): _Operation(each, context, path)
            for each in table.served_by(context.settings.groups)
            if each.kind is Kind.ANSWER and Text not in each.answers
            for path in each.paths
        }

    def __call__(self, message: RawRequestMessage, body_bytes: int) -> FastHandler | None:
        # Strip the query only from a GET. A POST with a query matches no path here, and the normal path rejects it.
        path = message.path.partition("?")[0] if message.method == GET else message.path
        found = self._operations.get((message.method, path))
        if found is None or body_bytes > self._body_bytes_max or "#" in message.path:
            return None
        try:
            self._guard.check(message.headers, found.right)
        except ApiError:
            return None
        return found.answer


class _Operation:
    """The fast-path handler for one path of an operation."""

    def __init__(self, operation: Operation, context: NodeContext, path: str) -> None:
        self.right = operation.right
        self._operation = operation
        self._context = context
        self._path = path
        kind = operation.body
        #: If the operation has no parameters, all requests share this empty struct. Otherwise None.
        self._empty_request = None if kind.__struct_fields__ else kind()
        #: The latency observer for each response status.
        self._observe: dict[int, Callable[[float], None]] = {}

    async def answer(self, connection: HttpConnection, message: RawRequestMessage, body: bytes) -> None:
        """Handles one request. Implements `common.net.http_connection.FastHandler`."""
        started, status, answer = perf_counter(), CLIENT_CLOSED_REQUEST, b""
        operation, context = self._operation, self._context
        try:
            if len(body) > SHORT_BODY_BYTES_MAX:
                await self._context.body_budget.wait(len(body))
            asked = self._read(message, body)
            call = HttpCall(context, operation.group, message.method, message.headers, connection, self.right)
            done, content = await execute(operation, call, asked)
            headers = sick_headers(context) if context.host_state.verdict.avoided else None
            answer = _response_bytes(200, content, headers)
            if isinstance(content, LargeResponse):
                await deliver(call, partial(self._send_large, connection, call, answer, content))
                answer = b""
            elif call.undo is not None:
                await deliver(call, partial(connection.send, answer))
                answer = b""
            count_declined(operation, context, done)
            status = 200
        except Exception as error:
            refusal = to_api_error(error, self._operation)
            status, answer = refusal.status, _response_bytes(refusal.status, encode(refusal.body), refusal.headers)
        finally:
            self._count(status, perf_counter() - started)
        if answer:
            await connection.send(answer)

    async def _send_large(
        self, connection: HttpConnection, call: HttpCall, head: bytes, large: LargeResponse
    ) -> None:
        await connection.send(head)
        await large.send(connection.send, call.open_hold().reader, self._context.settings)
        await connection.send(JSON_END)

    def _read(self, message: RawRequestMessage, body: bytes) -> Any:
        if self._empty_request is not None:
            return self._empty_request
        if message.method == GET:
            return query_as(self._operation.body, message.path.partition("?")[2])
        return body_as(self._operation.body, body, message.headers)

    def _count(self, status: int, seconds: float) -> None:
        observe = self._observe.get(status)
        if observe is None:
            family, method = self._context.metrics.http_request_seconds, self._operation.at.method
            observe = self._observe[status] = family.labels(self._path, method, str(status)).observe
        observe(seconds)


def _response_bytes(status: int, content: bytes | LargeResponse, headers: Mapping[str, str] | None) -> bytes:
    """Returns the bytes of a JSON response, exactly as aiohttp would write them. Omits a large body."""
    further = "".join([f"{name}: {value}\r\n" for name, value in headers.items()]) if headers else ""
    length = len(content) + len(JSON_END)
    head = (
        f"HTTP/1.1 {_STATUS[status]}\r\nContent-Type: {JSON_CONTENT_TYPE}\r\nCache-Control: no-store\r\n{further}"
        f"Content-Length: {length}\r\nDate: {rfc822_formatted_time()}\r\nServer: {SERVER_SOFTWARE}\r\n\r\n"
    )
    return b"".join((head.encode(), content, JSON_END)) if isinstance(content, bytes) else head.encode()
