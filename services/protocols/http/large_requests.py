"""Receives and decodes the cache requests that exceed `body_bytes_max`.

Such a request takes its size from `NodeContext.large_requests` before it is read, and keeps it until it has ended.
It is decoded in several steps, between which the node sends its heartbeats.
"""

import asyncio
import re
from codecs import getincrementaldecoder
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from io import BytesIO
from itertools import count
from typing import Any

import msgspec
from aiohttp import web
from msgspec import Raw, Struct, inspect

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.json import NestingCheck
from mufakat_server.common.net.json_bodies import BYTE_ORDER_MARK, body_as, check_content_type, check_no_query
from mufakat_server.common.net.parse_errors import describe_decode_error
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.cache.request_limits import body_bytes_of, body_too_large

#: Number of bytes that are validated in one step.
STEP_BYTES = 128 << 10


@asynccontextmanager
async def large_body(request: web.Request, kind: type[Struct], context: NodeContext) -> AsyncIterator[Any]:
    """Like `common.net.json_bodies.read_body`, for a body that is large or has an unknown length.

    Raises:
        ApiError: also 429, if other large requests use the memory for too long.
    """
    settings, budget, buffer = context.settings, context.large_requests, BytesIO()
    check_no_query(request)
    if request.content_length is None and await _read_into(buffer, request, settings.body_bytes_max):
        await context.body_budget.wait(buffer.tell())
        yield body_as(kind, buffer.getvalue(), request.headers)
        return
    size = request.content_length or body_bytes_of(settings)
    if size > body_bytes_of(settings):
        raise body_too_large(settings)
    check_content_type(request.headers.get("Content-Type"))
    try:
        async with asyncio.timeout(settings.body_timeout_ms / 1000):
            await budget.take(size)
    except TimeoutError:
        detail = (
            f"This node's memory for large requests ({budget.bytes_max} bytes) is in use by other requests; "
            "try again. The request was not executed."
        )
        raise refused("overloaded", detail) from None
    try:
        if not await _read_into(buffer, request, size):
            raise body_too_large(settings)
        yield await decode_large(memoryview(buffer.getvalue().removeprefix(BYTE_ORDER_MARK)), kind, context)
    finally:
        budget.release(size)


async def _read_into(buffer: BytesIO, request: web.Request, bytes_max: int) -> bool:
    """Reads the rest of the body. Stops and returns False when the buffer exceeds `bytes_max`."""
    while buffer.tell() <= bytes_max and (data := await request.content.readany()):
        buffer.write(data)
    return buffer.tell() <= bytes_max


async def decode_large(body: memoryview, kind: type[Struct], context: NodeContext) -> Any:
    """Like `common.net.json_bodies.decode_body`, in steps."""
    utf8, nesting = getincrementaldecoder("utf-8")(), NestingCheck()
    try:
        async for start in in_slices(range(0, len(body), STEP_BYTES)):
            text = bytes(body[start : start + STEP_BYTES])
            utf8.decode(text)
            nesting.feed(text)
        await context.body_budget.wait(len(body))
        _check_lengths(body, kind)
        await context.body_budget.wait(len(body))
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise bad_request(describe_decode_error(error, kind, text=bytes(body))) from error


class _Counted:
    """Stands for a value in a field of the type `dict`."""


def _check_lengths(body: memoryview, kind: type[Struct]) -> None:
    """Rejects a field with too many items. msgspec checks a length only after it has built all items, which takes
    seconds for millions of them."""
    numbers = count(1)

    def count_value(_: type, __: Any) -> _Counted:
        if next(numbers) > KEYS_MAX:
            raise ValueError(f"Expected `object` of length <= {KEYS_MAX}")
        return _Counted()

    try:
        msgspec.json.decode(body, type=_outline_of(kind), dec_hook=count_value)
    except msgspec.ValidationError as error:
        if too_long := re.match(r"Expected `array` of at most length (\d+)", str(error)):
            raise bad_request(f"A list in the body has more than {too_long[1]} items; send fewer.") from None
        raise


@cache
def _outline_of(kind: type[Struct]) -> Any:
    return _outline(inspect.type_info(kind))


def _outline(kind: inspect.Type) -> Any:
    """Returns a type that has only the containers of `kind`. A list becomes a struct with one field per allowed item,
    so decoding stops at the first extra item."""
    if isinstance(kind, inspect.Metadata):
        return _outline(kind.type)
    if isinstance(kind, inspect.StructType):
        return msgspec.defstruct("Fields", [(each.name, _outline(each.type), None) for each in kind.fields])
    if isinstance(kind, inspect.ListType):
        assert kind.max_length is not None
        item = _outline(kind.item_type)
        items = [(f"item{number}", item, None) for number in range(kind.max_length)]
        return msgspec.defstruct("Items", items, array_like=True, forbid_unknown_fields=True)
    return dict[str, _Counted] if isinstance(kind, inspect.DictType) else Raw
