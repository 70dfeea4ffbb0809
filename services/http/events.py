"""Operations that go on, as server-sent events (WHATWG HTML, section 9.2).

    retry: 1000                              once, at the beginning
    id: 120-9223372036854775807
    event: ready
    data: {"position": ...}

    : heartbeat                              where nothing happened for a while

The rule of the file: only this loop waits for its client; a client that takes nothing for long is let go.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from aiohttp import hdrs, web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.json import encode
from mufakat_server.services.api.operation import Event

#: A client that takes nothing for so long is let go.
STALL_SECONDS_MAX = 30.0
#: What a browser waits before it connects again, milliseconds.
RETRY_MS = 1000

#: Names the last event that a client has, where it comes again.
LAST_EVENT_ID = "Last-Event-ID"
_HEADERS = {hdrs.CONTENT_TYPE: "text/event-stream", hdrs.CACHE_CONTROL: "no-store", "X-Accel-Buffering": "no"}


async def stream_events(request: web.Request, events: AsyncIterator[list[Event]]) -> web.StreamResponse:
    """Tell the client of all events, to their end or its own.

    Raises:
        ApiError: the operation refuses before it tells anything.
    """
    told = await anext(events)
    response = web.StreamResponse(headers=_HEADERS)
    try:
        await response.prepare(request)
        await _send(response, b"retry: %d\n" % RETRY_MS + _encoded(told))
        # A refusal that comes later has no place in here. The last event says why it is the last, and a browser
        # connects again by itself.
        with suppress(ApiError):
            async for told in events:
                await _send(response, _encoded(told) or b": heartbeat\n\n")
        await response.write_eof()
    except ConnectionError:
        # The client went, or takes nothing. That is no error of this node, so nothing is raised and logged.
        if request.transport is not None:
            request.transport.abort()
    return response


def _encoded(events: list[Event]) -> bytes:
    """JSON has no bare line ends, so the data of each is one line."""
    told = bytearray()
    for event in events:
        position = f"id: {event.position}\n" if event.position else ""
        told += f"{position}event: {event.name}\ndata: ".encode() + encode(event.data) + b"\n\n"
    return bytes(told)


async def _send(response: web.StreamResponse, data: bytes) -> None:
    try:
        async with asyncio.timeout(STALL_SECONDS_MAX):
            await response.write(data)
    except TimeoutError:
        raise ConnectionResetError("the client takes nothing any more") from None
