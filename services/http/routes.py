"""How HTTP says the operations: a route for each row of the table, and nothing else.

The rule of the file: it knows no operation. What an operation returns is answered with 200, what it raises is
answered by the middleware; a caller that goes away cancels the operation. Where an operation says what is to be
taken back (`Call.take_back`), its answer is written here and now: a client that has gone meanwhile does not get it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import aclosing
from functools import partial
from typing import Any

from aiohttp import hdrs, web
from aiohttp.web_protocol import RequestHandler
from multidict import CIMultiDictProxy, istr

from common.json import encode
from common.web import encoded_response, has_hung_up, read_body, read_query
from raft.node import RaftNode
from services.http.events import LAST_EVENT_ID, stream_events
from services.http.guard import check_own_page, role_of
from services.node.host import Host
from services.operations.call import Call
from services.operations.operation import GET, File, Kind, Operation, Text
from services.replicated.envelope import Command

#: A client that takes no bytes of its file for so long is given up: what the file is made of costs memory.
FILE_STALL_SECONDS_MAX = 30.0

#: The node that an application serves.
HOST: web.AppKey[Host] = web.AppKey("host", Host)

_IDEMPOTENCY_KEY = istr("Idempotency-Key")

#: All who ask by HTTP, each one thing at a time, in `raft.gate`.
HTTP = object()

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class HttpCall(Call):
    """A request with this method and these headers, which came by that connection."""

    __slots__ = ("_connection", "_headers", "_method")

    def __init__(
        self, host: Host, group: str, method: str, headers: CIMultiDictProxy[str], connection: RequestHandler
    ) -> None:
        super().__init__(host, group)
        self._method = method
        self._headers = headers
        self._connection = connection

    @property
    def given_key(self) -> str | None:
        return self._headers.get(_IDEMPOTENCY_KEY)

    @property
    def role(self) -> str | None:
        return role_of(self._headers, self.host.settings)

    @property
    def asked_from(self) -> str | None:
        peer = self._connection.peername
        return str(peer[0]) if isinstance(peer, tuple) else peer

    @property
    def accept(self) -> str:
        return self._headers.get(hdrs.ACCEPT, "")

    def replicate_at(
        self, node: RaftNode, command: Command, asked: Command | None = None, *, step: int = 0
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        self.host.sharing.on_command(HTTP)
        return super().replicate_at(node, command, asked, step=step)

    def has_gone(self) -> bool:
        return has_hung_up(self._connection, self.host.outside.is_hung_up)

    @property
    def is_connected(self) -> bool:
        """Whether what was written may still reach the caller."""
        transport = self._connection.transport
        return transport is not None and not transport.is_closing()

    def check_own_hand(self) -> None:
        if self._method == GET:
            check_own_page(self._headers)


def routes_of(operations: Iterable[Operation], here: Host) -> list[web.RouteDef]:
    """The routes of these operations at `here`."""
    handlers = [(each, _handler(each, here)) for each in operations]
    return [_route(each, path, handler) for each, handler in handlers for path in each.paths]


def _route(operation: Operation, path: str, handler: Handler) -> web.RouteDef:
    if operation.at.method == GET:
        return web.get(path, handler, allow_head=operation.has_head)
    return web.post(path, handler)


def _handler(operation: Operation, here: Host) -> Handler:
    answer = {Kind.ANSWER: _answer, Kind.EVENTS: _tell_events, Kind.FILE: _send_file}[operation.kind]

    async def handle(request: web.Request) -> web.StreamResponse:
        body = await _read(request, operation, here)
        call = HttpCall(here, operation.group, request.method, request.headers, request.protocol)
        return await answer(request, operation, call, body)

    return handle


async def _read(request: web.Request, operation: Operation, here: Host) -> Any:
    """What a request asks, as the struct of its operation."""
    kind = operation.body
    if not kind.__struct_fields__:
        return kind()
    if operation.at.method == GET:
        return read_query(request, kind)
    return await read_body(request, kind, here.body_turns)


async def _answer(request: web.Request, operation: Operation, call: HttpCall, body: Any) -> web.StreamResponse:
    answer, content = await carry_out(operation, call, body)
    if type(answer) is Text:
        return web.Response(body=content, headers={hdrs.CONTENT_TYPE: answer.content_type})
    response = encoded_response(content)
    if call.take_back is not None:
        await tell(call, partial(write, request, response))
    # Last, with no await before its time is taken: the two are read together.
    count_declined(operation, call.host, answer)
    return response


async def carry_out(operation: Operation, call: HttpCall, body: Any) -> tuple[Any, bytes]:
    """The operation's one answer, and how it is sent. If that fails, its caller does not hear of it: what it says is
    to be taken back is taken back."""
    if call.host.starting:
        await call.host.wait_started(operation.group)
    try:
        answer = await operation.carry_out(call, body)
        return answer, answer.body if type(answer) is Text else encode(answer)
    except BaseException:
        if call.take_back is not None:
            call.take_back()
        raise


async def tell(call: HttpCall, write: Callable[[], Awaitable[None]]) -> None:
    """Write the answer. If the client did not get it, the call takes back what it is about."""
    is_told = False
    # Looked at before: who has the answer may hang up at once.
    is_there = not call.has_gone()
    try:
        await write()
        is_told = is_there and call.is_connected
    except ConnectionError:
        # Whoever writes the response for us meets the same, and knows that it is no error.
        pass
    finally:
        if not is_told and call.take_back is not None:
            call.take_back()


async def write(request: web.Request, response: web.Response) -> None:
    """Send the whole answer, for `tell`."""
    await response.prepare(request)
    await response.write_eof()


def count_declined(operation: Operation, here: Host, answer: Any) -> None:
    """Count an answer that says "not done", which has the status of one that says "done"."""
    if not getattr(answer, "ok", True):
        here.metrics.declined[operation.name] += 1


async def _tell_events(request: web.Request, operation: Operation, call: HttpCall, body: Any) -> web.StreamResponse:
    since = request.headers.get(LAST_EVENT_ID)
    if since:
        body.since = since
    await call.host.wait_started(operation.group)
    async with aclosing(operation.carry_out(call, body)) as events:
        return await stream_events(request, events)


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
