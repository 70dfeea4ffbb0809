"""Counts a large response against the node's budget (`response_budget`), and sends it in slices.

The transport copies what it cannot send at once, so it gets one slice at a time. Large cache values are not copied at
all. They count too, because the response keeps them in memory even if they are overwritten meanwhile.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from itertools import zip_longest
from typing import Any, Self

from msgspec import Raw, Struct
from msgspec.structs import asdict, replace

from mufakat_server.common.json import encode
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import GET, Operation
from mufakat_server.services.base.node.response_budget import Reader

SLICE_BYTES = 128 << 10
#: Marks the place of a value in the encoded response. Valid JSON never contains this byte.
_PLACE = b"\0"


def is_read(operation: Operation) -> bool:
    return operation.right == "reader" or operation.at.method == GET


def hold_response(call: Call, operation: Operation, size: int) -> bool:
    """Counts a finished response. Returns False if it is the response to a read, and does not fit. The caller then
    discards it, waits in `Call.wait_hold`, and runs the read again. So a waiting read takes no memory."""
    if call.undo is None and (call.has_large_answer or is_read(operation)):
        return call.try_hold(size)
    call.force_hold(size)
    return True


class LargeResponse:
    """The bytes of a response, in parts."""

    def __init__(self, *parts: bytes | memoryview) -> None:
        self._parts = [memoryview(part) for part in parts]
        self._size = sum(map(len, parts))

    @classmethod
    def sharing_values(cls, answer: Any) -> Self:
        """Returns the JSON of `answer`, which refers to its raw values instead of copying them."""
        values: list[memoryview] = []
        around = encode(_without_values(answer, values)).split(_PLACE)
        return cls(*[part for pair in zip_longest(around, values) for part in pair if part])

    def __len__(self) -> int:
        return self._size

    async def send(self, write: Callable[[bytes], Awaitable[None]], reader: Reader, settings: Settings) -> None:
        """Passes each slice to `write`. Raises ConnectionError if the client disconnects or reads too slowly."""
        seconds = max(settings.body_timeout_ms / 1000, SLICE_BYTES / settings.body_bytes_per_second_min)
        try:
            async for data in in_slices(self._slices()):
                reader.written_bytes += len(data)
                async with asyncio.timeout(seconds):
                    await write(data)
        except TimeoutError:
            if reader.transport is not None:
                reader.transport.abort()
            raise ConnectionResetError("the client reads too slowly") from None
        if reader.is_dropped:
            raise ConnectionResetError("the client has stopped reading")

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
