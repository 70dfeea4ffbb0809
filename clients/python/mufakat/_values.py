"""What a program gives and gets, and what JSON makes of it on the way.

The rule of the file: a value has one form, whoever has it: who made it, and all who get it from the cluster.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from threading import Lock
from typing import Any, NamedTuple, get_args, get_origin, get_type_hints
from weakref import WeakKeyDictionary

import msgspec

from mufakat._encoding import NotFinite, decoded_with_non_finite, encode

#: Values and bytes that one request puts in at most.
BATCH_MAX = 1_000
BATCH_BYTES_MAX = 512 * 1024


def as_type(value: Any, type: Any) -> Any:
    """What JSON has made of a value, as that type; `Any`: as it is.

    Raises:
        msgspec.ValidationError: it is none of that type.
    """
    if type is Any:
        return value
    try:
        _show(type)
    except TypeError:
        # It has no hash, or is no type; then `convert` says so.
        with suppress(TypeError):
            _show.__wrapped__(type)
    # In JSON all keys are text.
    return msgspec.convert(value, type, str_keys=True)


class Computed(NamedTuple):
    """The result of a cached function."""

    #: What the caller gets.
    value: Any
    #: Its JSON, or the reason why it cannot be stored.
    encoded: bytes | Exception


def computed(result: Any, type: Any) -> Computed:
    """Gives the result of a cached function the form that a cache hit has, as far as JSON allows.

    Raises:
        msgspec.ValidationError: the result does not fit the type.
    """
    try:
        encoded = encode(result)
    except NotFinite as error:
        return Computed(as_type(decoded_with_non_finite(result), type), error)
    except (TypeError, ValueError, RecursionError) as error:
        return Computed(result, error)
    return Computed(as_type(msgspec.json.decode(encoded), type), encoded)


_showing = Lock()


@lru_cache(1_000)
def _show(type: Any) -> None:
    """Let msgspec read what a type says. It crashes where several threads are the first to convert to it."""
    with _showing:
        msgspec.json.Decoder(type)


#: What was read, for as long as the function is there: it takes long beside a call.
_returned: WeakKeyDictionary[Callable[..., Any], Any] = WeakKeyDictionary()


def returned_by(function: Callable[..., Any]) -> Any:
    """The type that a function returns, or lets one await, by its annotation; `Any` where that says none that JSON
    can become."""
    # What can be called need not be a function.
    with suppress(Exception):
        # A method is made anew each time that it is named, and its function is not.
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
        # This fails for what JSON cannot become.
        msgspec.json.schema(returned)
        return returned
    except Exception:
        # An annotation may name what is imported for type checkers only, and be anything at all.
        return Any


def batches(payloads: Iterable[Any]) -> Iterator[list[msgspec.Raw]]:
    """Values as JSON, in batches that each fit one request."""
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
