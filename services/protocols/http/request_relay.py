"""Relays an HTTP request to a node of a group that this node does not host, as in `GET /relay/queue/list`.

A page may call only its own origin, so Swagger UI needs this relay for the other groups. The path without the prefix
still returns 404 with the group's addresses, because clients that follow them avoid the extra hop.

The relay sends a request only once, to a node that has just passed a health check. Both bodies are streamed. If the
client disconnects, the relay disconnects too, and the target node cancels the operation.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import aiohttp
from aiohttp import hdrs, web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.config import Settings
from mufakat_server.services.base.api.advertising import internal_site
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.table import Table

from .events import LAST_EVENT_ID
from .relaying import CONNECT_SECONDS_MAX, RELAY_PREFIX, Relaying, sendable
from .routes import IDEMPOTENCY_KEY, TIMEOUT_HEADER

#: While a request waits, the relay checks the target node at this interval, to tell a long poll from a frozen node.
PROBE_SECONDS = 2.0
#: After this many failed checks in a row, the relay stops waiting.
FAILED_PROBES_MAX = 2

_REQUEST_HEADERS = (
    hdrs.ACCEPT, hdrs.CONTENT_TYPE, "Sec-Fetch-Site", IDEMPOTENCY_KEY, TIMEOUT_HEADER, LAST_EVENT_ID,
)  # fmt: skip
_RESPONSE_HEADERS = (
    hdrs.CONTENT_TYPE, hdrs.CONTENT_LENGTH, hdrs.CACHE_CONTROL, hdrs.RETRY_AFTER, hdrs.WWW_AUTHENTICATE,
    "X-Accel-Buffering",
)  # fmt: skip
_CONNECTION_ERRORS = (aiohttp.ClientError, TimeoutError, OSError)

_Status = Coroutine[Any, Any, int | None]


class RequestRelay:
    """Serves the `/relay/` routes of the groups that this node does not host."""

    def __init__(self, relaying: Relaying, settings: Settings) -> None:
        self._relaying = relaying
        self._hosted = settings.groups
        self._site = internal_site(settings)

    def routes(self, table: Table) -> Iterator[web.RouteDef]:
        for each in table:
            if each.group and each.group not in self._hosted:
                handler = partial(self._serve, each.group)
                yield from (web.route(each.at.method, RELAY_PREFIX + path, handler) for path in each.paths)

    async def _serve(self, group: str, request: web.Request) -> web.StreamResponse:
        with self._relaying.counted(group):
            async with self._relaying.session() as session:
                status_of = partial(self._status, session, request, group)
                origin = await self._find(status_of, group)
                try:
                    async with self._probing(partial(status_of, origin)):
                        return await self._forward(session, origin, request)
                except _CONNECTION_ERRORS as error:
                    if request.writer.output_size:
                        # The response has begun, so only a closed connection can report the failure.
                        request.protocol.force_close()
                    raise _lost(group, request) from error

    async def _find(self, status_of: Callable[[str], _Status], group: str) -> str:
        """Returns the origin of the group's first node that responds. Prefers a node that is ready."""
        addresses = self._site.get(group, ())
        origins = [f"{scheme}://{address}" for address in addresses for scheme in self._relaying.schemes]
        checks = {asyncio.create_task(status_of(each), name="check a node"): each for each in origins}
        pending, unready = set(checks), ""
        try:
            while pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for check in done:
                    if check.result() == 200:
                        return checks[check]
                    if check.result() == 503:
                        unready = checks[check]
        finally:
            for check in pending:
                check.cancel()
        if unready:
            # That node's response explains the problem.
            return unready
        tried = f"at {', '.join(addresses)}" if addresses else "because MUFAKAT_SITE does not list the group"
        remedy = "check that the nodes are running" if addresses else "add it there, or connect to the group directly"
        raise refused("unreachable", f"This node cannot reach a node of `{group}` {tried}; {remedy}.")

    async def _status(
        self, session: aiohttp.ClientSession, request: web.Request, group: str, origin: str
    ) -> int | None:
        """Returns the status of `/readyz`, or None if no node of the group responds at `origin`."""
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                await self._relaying.check_node(session, origin, request, group=group)
                return (await self._relaying.ask(session, f"{origin}/readyz"))[0]
        except _CONNECTION_ERRORS:
            return None

    @asynccontextmanager
    async def _probing(self, status: Callable[[], _Status]) -> AsyncIterator[None]:
        async with asyncio.timeout(None) as timeout:
            probing = asyncio.create_task(self._probe(status, timeout), name="probe a node")
            try:
                yield
            finally:
                probing.cancel()

    async def _probe(self, status: Callable[[], _Status], timeout: asyncio.Timeout) -> None:
        """Makes `timeout` expire when the target node stops responding, or when this node shuts down."""
        failures, leaving = 0, self._relaying.leaving
        while failures < FAILED_PROBES_MAX and not leaving.is_set():
            try:
                async with asyncio.timeout(PROBE_SECONDS):
                    await leaving.wait()
            except TimeoutError:
                failures = 0 if await status() else failures + 1
        timeout.reschedule(0)

    async def _forward(self, session: aiohttp.ClientSession, origin: str, request: web.Request) -> web.StreamResponse:
        headers = self._relaying.headers(request)
        headers |= {name: sendable(request.headers[name]) for name in _REQUEST_HEADERS if name in request.headers}
        # aiohttp has decompressed an encoded body, so its length has changed.
        if request.content_length is not None and hdrs.CONTENT_ENCODING not in request.headers:
            headers[hdrs.CONTENT_LENGTH] = str(request.content_length)
        async with session.request(
            request.method,
            origin + request.rel_url.raw_path_qs.removeprefix(RELAY_PREFIX),
            headers=headers,
            data=request.content if request.body_exists else None,
            skip_auto_headers=(hdrs.ACCEPT, hdrs.CONTENT_TYPE),
            ssl=self._relaying.trust,
            allow_redirects=False,
        ) as answer:
            kept = {name: answer.headers[name] for name in _RESPONSE_HEADERS if name in answer.headers}
            response = web.StreamResponse(status=answer.status, headers=kept)
            await response.prepare(request)
            async for part in answer.content.iter_any():
                await response.write(part)
            await response.write_eof()
            return response


def _lost(group: str, request: web.Request) -> ApiError:
    detail = f"The relay to `{group}` ended before the response"
    if request.method == hdrs.METH_GET:
        return refused("unreachable", f"{detail}; try again.")
    return refused("outcome_unknown", f"{detail}, so the request may have been executed.")
