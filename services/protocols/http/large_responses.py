"""Sends a response with large cache values in slices, without copying the values.

The response keeps its values in memory even if they are overwritten meanwhile. So it counts against
`NodeContext.large_responses` until it is sent.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from itertools import zip_longest
from typing import Any

from msgspec import Raw, Struct
from msgspec.structs import asdict, replace

from mufakat_server.common.json import encode
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext

SLICE_BYTES = 128 << 10
#: Marks the place of a value in the encoded response. Valid JSON never contains this byte.
_PLACE = b"\0"


class LargeResponse:
    """The JSON of `answer`. The owner must call `close`.

    Raises:
        ApiError: 429 if too many large responses are unsent.
    """

    def __init__(self, context: NodeContext, answer: Any) -> None:
        self._context = context
        values: list[memoryview] = []
        around = [memoryview(each) for each in encode(_without_values(answer, values)).split(_PLACE)]
        self._parts = [part for pair in zip_longest(around, values) for part in pair if part]
        self._size = sum(map(len, self._parts))
        budget = context.large_responses
        if not budget.try_take(self._size):
            detail = f"This node's memory for unsent large responses ({budget.bytes_max} bytes) is full; try again."
            raise refused("overloaded", detail)

    def __len__(self) -> int:
        return self._size

    async def send(self, write: Callable[[bytes], Awaitable[None]], transport: asyncio.Transport | None) -> None:
        """Passes each slice to `write`. Raises ConnectionError if the client disconnects or reads too slowly."""
        settings = self._context.settings
        seconds = max(settings.body_timeout_ms / 1000, SLICE_BYTES / settings.body_bytes_per_second_min)
        try:
            async for data in in_slices(self._slices()):
                async with asyncio.timeout(seconds):
                    await write(data)
        except TimeoutError:
            if transport is not None:
                transport.abort()
            raise ConnectionResetError("the client reads too slowly") from None

    def close(self) -> None:
        self._context.large_responses.release(self._size)

    def _slices(self) -> Iterator[bytes]:
        data = b""
        for part in self._parts:
            for start in range(0, len(part), SLICE_BYTES):
                if len(data) >= SLICE_BYTES:
                    yield data
                    data = b""
                data += part[start : start + SLICE_BYTES]
        yield data


def _without_values(answer: Any, values: list[memoryview]) -> Any:
    """Returns `answer` with `_PLACE` instead of each raw value, and appends these values to `values`."""
    if isinstance(answer, Raw):
        values.append(memoryview(answer))
        return Raw(_PLACE)
    if isinstance(answer, Struct):
        return replace(answer, **{name: _without_values(each, values) for name, each in asdict(answer).items()})
    if isinstance(answer, dict):
        return {name: _without_values(each, values) for name, each in answer.items()}
    return [_without_values(each, values) for each in answer] if isinstance(answer, list) else answer
