"""Converts between application values and their JSON form, which the manual states under "Values".

A whole value of bytes is stored as `{"$bytes": "<base64>"}`, which Redis clients also read and write.
"""

import asyncio
from base64 import b64encode
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from .conversion import BINARY, SCALARS, as_type
from .encoding import encode
from .parts import DICTS, check_parts

#: Maximum number of values and of bytes in one request.
BATCH_MAX = 1_000
BATCH_BYTES_MAX = 512 * 1024

_BYTES_KEY = "$bytes"


def as_stored(value: Any, *, is_for_pydantic: bool = False) -> Any:
    """Returns the form in which a payload or a cached value is encoded.

    Raises:
        TypeError, ValueError: a reader would get another value; see `check_parts`.
    """
    if type(value) in SCALARS:
        return value
    if isinstance(value, DICTS):
        if _BYTES_KEY in value and _bytes_in(value) is not value:
            raise TypeError('A dict with only the key "$bytes" would arrive as bytes. Pass the bytes themselves.')
        if isinstance(value, OrderedDict):
            value = dict(value)
    elif isinstance(value, BINARY):
        return {_BYTES_KEY: b64encode(bytes(value)).decode()}
    check_parts(value, is_for_pydantic)
    return value


def from_stored(value: Any, type: Any = Any) -> Any:
    """Reverses `as_stored` for a decoded value, and converts it like `as_type`."""
    if value.__class__ is dict and _BYTES_KEY in value:
        value = _bytes_in(value)
    return value if type is Any else as_type(value, type)


def _bytes_in(value: Any) -> Any:
    """Returns the bytes if the dict is their stored form, and otherwise the dict."""
    if len(value) == 1 and isinstance(text := value[_BYTES_KEY], str):
        with suppress(msgspec.ValidationError):
            return msgspec.convert(text, bytes)
    return value


def batches(payloads: Iterable[Any]) -> Iterator[list[msgspec.Raw]]:
    """Encodes the values as JSON, and yields batches that each fit in one request."""
    batch: list[msgspec.Raw] = []
    size = 0
    for payload in payloads:
        text = encode(payload)
        if batch and (len(batch) == BATCH_MAX or size + len(text) > BATCH_BYTES_MAX):
            yield batch
            batch, size = [], 0
        batch.append(msgspec.Raw(text))
        size += len(text)
    if batch:
        yield batch


async def checked_batches(payloads: Iterable[Any]) -> list[list[msgspec.Raw]]:
    """Returns all `batches`, so that a caller can refuse any value before it sends the first."""
    found: list[list[msgspec.Raw]] = []
    for batch in batches(payloads):
        if found:
            await asyncio.sleep(0)
        found.append(batch)
    return found
