"""Converts between application values and their JSON form.

The result of a cached function is converted to JSON and back, so that a cache miss returns the same form as a hit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from threading import Lock
from typing import Any, NamedTuple, get_args, get_origin, get_type_hints
from weakref import WeakKeyDictionary

import msgspec

from ._encoding import NotFinite, decoded_with_non_finite, encode

#: Maximum number of values and of bytes in one request.
BATCH_MAX = 1_000
BATCH_BYTES_MAX = 512 * 1024


def as_type(value: Any, type: Any) -> Any:
    """Converts a decoded JSON value to `type`. Raises `msgspec.ValidationError` if it does not match."""
    if type is Any:
        return value
    try:
        _analyze(type)
    except TypeError:
        # The cache of `_analyze` needs a hashable type, so retry without it. msgspec reports an invalid type below.
        with suppress(TypeError):
            _analyze.__wrapped__(type)
    # JSON object keys are always strings. `str_keys` converts them to the declared key type, such as `int`.
    return msgspec.convert(value, type, str_keys=True)


class Computed(NamedTuple):
    """The result of a cached function."""

    #: The value to return to the caller.
    value: Any
    #: The value as JSON, or the error that prevents storing it.
    encoded: bytes | Exception


def computed(result: Any, type: Any) -> Computed:
    """Converts the result of a cached function to the form that a cache hit would have, as far as JSON allows.

    Raises:
        msgspec.ValidationError: the result does not match the type.
    """
    try:
        encoded = encode(result)
    except NotFinite as error:
        return Computed(as_type(decoded_with_non_finite(result), type), error)
    except (TypeError, ValueError, RecursionError) as error:
        return Computed(result, error)
    return Computed(as_type(msgspec.json.decode(encoded), type), encoded)


_analysis_lock = Lock()


@lru_cache(1_000)
def _analyze(type: Any) -> None:
    """Makes msgspec analyze a type, under a lock. msgspec can crash if two threads analyze a new type at once."""
    with _analysis_lock:
        msgspec.json.Decoder(type)


#: Caches the return type of each function, because reading annotations is slow compared with a call.
_returned: WeakKeyDictionary[Callable[..., Any], Any] = WeakKeyDictionary()


def returned_by(function: Callable[..., Any]) -> Any:
    """Returns the annotated result type of a sync or async function, or `Any` if JSON cannot be converted to it."""
    # Ignore errors, because a callable object may lack the attributes of a function.
    with suppress(Exception):
        # Each attribute access creates a new bound method, so use the underlying function as the cache key.
        function = getattr(function, "__func__", function)
        if "return" in function.__annotations__:
            returned = _returned.get(function)
            if returned is None:
                returned = _returned[function] = _read(function)
            return returned
    return Any


def _read(function: Callable[..., Any]) -> Any:
    try:
        returned = get_type_hints(function, include_extras=True)["return"]
        if get_origin(returned) in (Awaitable, Coroutine):
            returned = get_args(returned)[-1]
        # Raises if JSON cannot be converted to this type.
        msgspec.json.schema(returned)
        return returned
    except Exception:
        # An annotation can be any expression, and may use names that are imported only for type checkers.
        return Any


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
