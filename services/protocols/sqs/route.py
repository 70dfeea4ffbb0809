"""Routes SQS requests, which arrive as `POST /` or `POST /{account}/{queue}` on the ordinary client port.

SQS has two protocols: JSON, where the header `X-Amz-Target` names the operation, and the older query protocol, which
sends a form. An error is returned in the protocol of the request. Its status or code tells an SDK whether to retry.
"""

import asyncio
import re
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from time import perf_counter

from aiohttp import hdrs, web
from multidict import istr

from mufakat_server.common.loop_budget import SHORT_BODY_BYTES_MAX
from mufakat_server.common.net.http_connection import note_token, usage_of
from mufakat_server.common.net.middleware import CLIENT_CLOSED_REQUEST, unexpected_error
from mufakat_server.common.settings.tokens import Token
from mufakat_server.common.telemetry.metrics import RequestKind
from mufakat_server.raft.errors import OutcomeUnknown, RaftError
from mufakat_server.raft.requests.deadlines import step_timeout
from mufakat_server.services.base.api.access import check_role
from mufakat_server.services.base.api.advertising import site_for
from mufakat_server.services.base.api.audit import AuditEntry
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.response_budget import SMALL_BYTES_MAX
from mufakat_server.services.protocols.http.client_addresses import authority_of
from mufakat_server.services.protocols.http.guard import Guard, token_of
from mufakat_server.services.protocols.http.large_responses import LargeResponse
from mufakat_server.services.protocols.http.routes import abandon, deliver, write, write_large
from mufakat_server.services.queue import GROUP

from .call import SqsCall
from .errors import SHOWN_MAX, SqsError, as_sqs, from_api
from .json_protocol import TARGET, JsonRequest
from .query_protocol import QueryRequest
from .sending import CONTENT_BYTES_MAX
from .shapes import Shape
from .signatures import Signed, signer
from .table import OPERATIONS, Row, check_request

#: The `route` label in metrics if no `X-Amz-Target` header names a known operation, as in the query protocol.
ANY_OPERATION = "/{account}/{queue}"
#: The `route` labels for all other requests, by operation.
OF_OPERATION = {name: f"/{TARGET}{name}" for name in OPERATIONS}
ROUTES = (ANY_OPERATION, *OF_OPERATION.values())
_KINDS = {name: RequestKind(f"sqs.{name}", GROUP, is_read=row.right == "reader") for name, row in OPERATIONS.items()}
_UNKNOWN_KIND = RequestKind("sqs.unknown", GROUP)

#: Size limit of a request that sends messages, used instead of the setting `body_bytes_max`. JSON can escape one
#: byte as six (`<` as `\u003c`), hence the factor. The extra 256 KiB are for ids and names.
SEND_REQUEST_BYTES_MAX = 6 * CONTENT_BYTES_MAX + (256 << 10)
_SENDS = ("SendMessage", "SendMessageBatch")

_PATH = re.compile(r"/|/\d+/[^/]+")
_FORM = "application/x-www-form-urlencoded"
_TARGET = istr("X-Amz-Target")
#: Makes an nginx proxy discard the response and repeat the request, which splits a long poll into short requests.
_ASK_AGAIN = {"X-Accel-Redirect": "@mufakat"}

Protocol = type[JsonRequest] | type[QueryRequest]


@dataclass(slots=True)
class _Counted:
    """How the metrics count a request. `kind` is None if it is not an SQS request, or if the proxy repeats it."""

    kind: RequestKind | None
    status: int = CLIENT_CLOSED_REQUEST


class SqsResource(web.DynamicResource):
    """An aiohttp resource that matches only SQS requests. Other resources handle other requests to these paths."""

    def __init__(self, context: NodeContext, guard: Guard) -> None:
        super().__init__(ANY_OPERATION)
        self._context = context
        self._guard = guard
        self._any = self.add_route(hdrs.METH_POST, self._serve)
        self._by_target = {
            TARGET + name: web.PlainResource(path).add_route(hdrs.METH_POST, self._serve)
            for name, path in OF_OPERATION.items()
        }

    async def resolve(self, request: web.Request) -> tuple[web.UrlMappingMatchInfo | None, set[str]]:
        """Returns the route for an SQS request. For other requests, returns no route and no allowed methods."""
        target = request.headers.get(_TARGET, "")
        is_form = request.content_type == _FORM and _PATH.fullmatch(request.rel_url.raw_path) is not None
        if request.method != hdrs.METH_POST or not (target.startswith(TARGET) or is_form):
            return None, set()
        return web.UrlMappingMatchInfo({}, self._by_target.get(target, self._any)), set()

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        protocol: Protocol = JsonRequest if _TARGET in request.headers else QueryRequest
        request_id = f"{self._context.environment.random.getrandbits(128):032x}"
        headers = {hdrs.CONTENT_TYPE: protocol.content_type, "x-amzn-RequestId": request_id}
        began = perf_counter()
        counted = _Counted(_KINDS.get(request.headers.get(_TARGET, "").removeprefix(TARGET), _UNKNOWN_KIND))
        try:
            response = await self._answer(request, protocol, request_id, headers, counted)
            counted.status = response.status
            return response
        except web.HTTPMethodNotAllowed, ConnectionError:
            # Leave these to aiohttp: the request is not an SQS request, or the client has disconnected.
            raise
        except Exception as error:
            route = request.match_info.route.resource or self
            refusal = as_sqs(error) or from_api(unexpected_error(error, route.canonical))
            counted.status = 429 if refusal.code == "RequestThrottled" else refusal.kind.status
            # Even with JSON, an SDK reports the error code of the query protocol, which it reads from this header.
            headers["x-amzn-query-error"] = f"{refusal.query_code};{refusal.fault}"
            return web.Response(
                body=protocol.refuse(refusal, request_id), status=refusal.kind.status, headers=headers
            )
        finally:
            if counted.kind is not None:
                self._context.metrics.requests[counted.kind, counted.status].observe(perf_counter() - began)
                if counted.status == CLIENT_CLOSED_REQUEST:
                    self._context.note_client_left(counted.kind.name, GROUP)

    async def _answer(
        self, request: web.Request, protocol: Protocol, request_id: str, headers: dict[str, str], counted: _Counted
    ) -> web.StreamResponse:
        self._guard.check(request.headers, "public")
        body = await self._read(request)
        if protocol is QueryRequest and request.path == "/" and b"Action=" not in body:
            # Reject a form that is not an SQS request. curl, for example, labels any body as a form by default.
            counted.kind = None
            raise web.HTTPMethodNotAllowed(request.method, {hdrs.METH_GET})
        usage_of(request.protocol).protocol = "sqs"
        token = self._token_of(request, body)
        note_token(request.protocol, token)
        asked = protocol(request.headers.get(_TARGET, request.rel_url.raw_path), body)
        row = self._find(asked.operation, request)
        counted.kind = _KINDS[asked.operation]
        if len(body) > request.client_max_size and asked.operation not in _SENDS:
            raise _too_large(asked.operation, request.client_max_size)
        call = SqsCall(self._context, request, token)
        entry = AuditEntry(token, call.asked_from, call.protocol, asked.operation) if row.right == "admin" else None
        try:
            with nullcontext() if entry is None else entry.recording():
                check_role(token, row.right)
                await self._context.wait_started(GROUP, call.deadline_ms)
                params = asked.read(row.asked)
                if entry is not None:
                    entry.request = params
                await check_request(call, params)
                result = await self._carry_out(row, call, params)
            if call.is_unfinished:
                headers |= _ASK_AGAIN
                counted.kind = None
            content = asked.answer(result, request_id)
        except BaseException:
            abandon(call)
            raise
        if len(content) > SMALL_BYTES_MAX:
            # The result has a second copy of the messages. Escapes can make the response larger than its hold.
            del result
            call.force_hold(len(content))
            sliced = web.StreamResponse(headers=headers)
            await deliver(call, partial(write_large, request, sliced, call, LargeResponse(content)))
            return sliced
        response = web.Response(body=content, headers=headers)
        if call.undo is not None or call.hold is not None:
            await deliver(call, partial(write, request, response))
        return response

    async def _carry_out(self, row: Row, call: SqsCall, params: Shape) -> Shape | None:
        """Runs the operation. If the outcome is unknown and the request has an idempotency key, retries once.

        The retry must fit into the request timeout. Leaving it to the SDK would be worse: after a 503, a proxy
        considers this node broken, and may send the SDK's retry to the leader that has just failed.
        """
        has_key = call.key is not None
        now = asyncio.get_running_loop().time
        give_up = now() + self._context.settings.request_timeout_ms / 1000
        extension = call.node().deadlines.extension(call.deadline_ms) if call.deadline_ms else None
        try:
            return await row.carry_out(call, params)
        except OutcomeUnknown:
            if has_key and now() < give_up:
                # If this attempt fails, too, the outcome of the first one is still unknown.
                with suppress(TimeoutError, RaftError):
                    async with step_timeout(give_up - now(), extension):
                        return await row.carry_out(call, params)
            raise

    async def _read(self, request: web.Request) -> bytes:
        # In the query protocol, the operation is not known until the body has been read.
        operation = request.headers.get(_TARGET, "").removeprefix(TARGET)
        if operation in ("", *_SENDS) and (request.content_length or inf) >= request.client_max_size:
            request = request.clone(client_max_size=SEND_REQUEST_BYTES_MAX)
        try:
            body = await request.read()
        except web.HTTPRequestEntityTooLarge as error:
            raise _too_large(operation, request.client_max_size) from error
        except web.RequestPayloadError as error:
            raise SqsError("MalformedInput", "The body ended early; send the complete body again.") from error
        if len(body) > SHORT_BODY_BYTES_MAX:
            await self._context.body_budget.wait(len(body))
        return body

    def _token_of(self, request: web.Request, body: bytes) -> Token | None:
        """Authenticates the request and returns its token, or None if authentication is off."""
        tokens, now_s = self._context.tokens, self._context.host_state.wall_clock.now_us() / 1_000_000
        if not tokens.are_required:
            return None
        signed = Signed(request.method, request.raw_path, request.headers, body)
        return token_of(request.headers, tokens) or signer(signed, tokens, now_s)

    def _find(self, operation: str, request: web.Request) -> Row:
        settings = self._context.settings
        row = OPERATIONS.get(operation)
        if not operation:
            raise SqsError("MissingAction", "The request is missing an action or a required parameter.")
        if row is None:
            raise SqsError("InvalidAction", f"The action {operation[:SHOWN_MAX]} is not valid for this endpoint.")
        if GROUP not in settings.groups:
            authority = authority_of(request.headers, request.transport, settings)
            where = ", ".join(site_for(settings, authority).get(GROUP, ())) or f"a node of the group `{GROUP}`"
            raise SqsError("InvalidAddress", f"This node does not host the queues; use {where}.")
        return row


def _too_large(operation: str, limit: int) -> SqsError:
    code = "BatchRequestTooLong" if operation == "SendMessageBatch" else "InvalidParameterValue"
    return SqsError(code, f"The request is over the limit of {limit} bytes; send less at a time.")
