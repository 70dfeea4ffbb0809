"""Sends a stream of events, such as cache changes, as server-sent events (WHATWG HTML, section 9.2).

    retry: 1000                              sent once, at the start
    id: 120-9223372036854775807
    event: ready
    data: {"position": ...}
    : heartbeat                              sent after a period without events
    : sick                                   follows events and heartbeats while clients should use another node

A slow client blocks only its own response, and a client that stops reading is disconnected.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from aiohttp import hdrs, web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.json import encode
from mufakat_server.raft.health.verdict import Verdict
from mufakat_server.services.base.api.operation import Event

#: A client that reads nothing for this long is disconnected.
STALL_SECONDS_MAX = 30.0
#: How long a browser waits before it reconnects.
RETRY_MS = 1000

#: A reconnecting client sends the id of its last event in this header.
LAST_EVENT_ID = "Last-Event-ID"
_HEADERS = {hdrs.CONTENT_TYPE: "text/event-stream", hdrs.CACHE_CONTROL: "no-store", "X-Accel-Buffering": "no"}


async def stream_events(
    request: web.Request, events: AsyncIterator[list[Event]], verdict: Verdict
) -> web.StreamResponse:
    """Sends the batches of `events` until they end or the client disconnects. An empty batch sends a heartbeat.

    Raises:
        ApiError: `events` raised it before the first batch.
    """
    batch = await anext(events)
    response = web.StreamResponse(headers=_HEADERS)
    try:
        await response.prepare(request)
        await _send(response, b"retry: %d\n" % RETRY_MS + _encoded(batch))
        # The status 200 was already sent, so an `ApiError` can no longer become an error response. Just end the
        # stream. `events` has yielded the reason as its last event, and a browser reconnects automatically.
        with suppress(ApiError):
            async for batch in events:
                await _send(response, _encoded(batch) or b": heartbeat\n\n")
                if verdict.is_avoided:
                    await _send(response, b": sick\n\n")
        await response.write_eof()
    except ConnectionError:
        # The client disconnected or stopped reading. This is not a node error, so do not raise or log it.
        if request.transport is not None:
            request.transport.abort()
    return response


def _encoded(events: list[Event]) -> bytes:
    """Encodes the events. The JSON has no raw newlines, so each event needs only one `data` line.

    Empties the list, because an idle watch would otherwise keep its last events in memory.
    """
    data = bytearray()
    for event in events:
        position = f"id: {event.position}\n" if event.position else ""
        data += f"{position}event: {event.name}\ndata: ".encode() + encode(event.data) + b"\n\n"
    events.clear()
    return bytes(data)


async def _send(response: web.StreamResponse, data: bytes) -> None:
    try:
        async with asyncio.timeout(STALL_SECONDS_MAX):
            await response.write(data)
    except TimeoutError:
        raise ConnectionResetError("the client stopped reading") from None
