"""Converts between application values and their JSON form."""

from __future__ import annotations

from _thread import RLock
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from ._encoding import encode, is_model

#: Maximum number of values and of bytes in one request.
BATCH_MAX = 1_000
BATCH_BYTES_MAX = 512 * 1024


def as_type(value: Any, type: Any) -> Any:
    """Converts a decoded JSON value to `type`. Raises `msgspec.ValidationError` if it does not match."""
    if type is Any or type is value.__class__:
        return value
    try:
        _analyze(type)
    except TypeError:
        # The cache of `_analyze` needs a hashable type, so retry without it. msgspec reports an invalid type below.
        with suppress(TypeError):
            _analyze.__wrapped__(type)
    # JSON object keys are always strings. `str_keys` converts them to the declared key type, such as `int`.
    return msgspec.convert(value, type, str_keys=True, dec_hook=_as_model)


def _as_model(kind: Any, value: Any) -> Any:
    """Converts a value to a pydantic model. For any other class, msgspec then reports the mismatch."""
    # A strict model accepts a date as a string only from JSON.
    return kind.model_validate_json(encode(value)) if is_model(kind) else value


#: gevent does not replace this class, whose objects then work across system threads.
_analysis_lock = RLock()


@lru_cache(1_000)
def _analyze(type: Any) -> None:
    """Makes msgspec analyze a type, under a lock. msgspec can crash if two threads analyze a new type at once."""
    with _analysis_lock:
        msgspec.json.Decoder(type)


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
