"""Converts between application values and their JSON form, which the manual states under "Values".

A whole value of bytes is stored as `{"$bytes": "<base64>"}`, which Redis clients also read and write. Bytes in a
field of a class are base64 text, which the field's type restores. Nothing would restore bytes in a plain list or
dict, so they are refused.
"""

from __future__ import annotations

import asyncio
from _thread import RLock
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from itertools import chain
from types import NoneType
from typing import Any

import msgspec
import msgspec.inspect

from ._encoding import encode, is_model
from ._pydantic_dataclasses import has_pydantic_dataclass, instance_of, is_pydantic_dataclass, with_instances

#: Maximum number of values and of bytes in one request.
BATCH_MAX = 1_000
BATCH_BYTES_MAX = 512 * 1024

_BYTES_KEY = "$bytes"
_BINARY = (bytes, bytearray, memoryview)
_SCALARS = frozenset({NoneType, bool, int, float, str})
_are_scalars = _SCALARS.issuperset
_are_dicts = frozenset({dict}).issuperset
_are_strings = frozenset({str}).issuperset


def as_stored(value: Any) -> Any:
    """Returns the form in which a payload or a cached value is encoded.

    Raises:
        TypeError, ValueError: a reader would get another value; see `check_parts`.
    """
    if type(value) in _SCALARS:
        return value
    if isinstance(value, _BINARY):
        return {_BYTES_KEY: b64encode(bytes(value)).decode()}
    if isinstance(value, dict) and _BYTES_KEY in value and _bytes_in(value) is not value:
        raise TypeError('A dict with only the key "$bytes" would arrive as bytes. Pass the bytes themselves.')
    check_parts(value)
    return value


def from_stored(value: Any, type: Any = Any) -> Any:
    """Reverses `as_stored` for a decoded value, and converts it like `as_type`."""
    if value.__class__ is dict and _BYTES_KEY in value:
        value = _bytes_in(value)
    return value if type is Any else as_type(value, type)


def _bytes_in(value: dict[Any, Any]) -> Any:
    """Returns the bytes if the dict is their stored form, and otherwise the dict."""
    if len(value) == 1 and isinstance(text := value[_BYTES_KEY], str):
        with suppress(msgspec.ValidationError):
            return msgspec.convert(text, bytes)
    return value


def check_parts(value: Any) -> None:
    """Searches plain collections for parts that JSON would change silently. It skips the fields of classes.

    Raises:
        TypeError: the value contains bytes.
        ValueError: two keys have the same JSON form, or a pydantic dataclass would not be restored.
    """
    parts: Iterable[Any]
    if isinstance(value, dict):
        if not _are_strings(map(type, value)):
            _check_keys(value)
        parts = value.values()
    elif isinstance(value, (list, set, frozenset)) or (isinstance(value, tuple) and not hasattr(value, "_fields")):
        parts = value
    elif isinstance(value, _BINARY):
        raise TypeError(
            "Bytes in a list, a dict or a header would arrive as text. Pass them as the whole value or as a field of "
            "a dataclass, or convert them with `base64`."
        )
    else:
        if hasattr(value, "__pydantic_fields__") and is_pydantic_dataclass(type(value)):
            _check_restored(value)
        return
    # Most collections are flat, or are rows of one table. These tests run no Python code per item.
    if _are_scalars(map(type, parts)):
        return
    searched = set(filter(_is_searched, set(map(type, parts))))
    if searched and not _are_flat_dicts(parts):
        for part in parts:
            if type(part) in searched:
                check_parts(part)


@lru_cache(1_000)
def _is_searched(kind: type) -> bool:
    return issubclass(kind, (dict, list, tuple, set, frozenset, *_BINARY)) or is_pydantic_dataclass(kind)


def _are_flat_dicts(parts: Iterable[Any]) -> bool:
    return (
        _are_dicts(map(type, parts))
        and _are_scalars(map(type, chain.from_iterable(map(dict.values, parts))))
        and _are_strings(map(type, chain.from_iterable(parts)))
    )


def _check_keys(value: dict[Any, Any]) -> None:
    kinds = set(map(type, value))
    if kinds != {int}:
        check_parts([*value])
    if len(kinds) > 1 and len(msgspec.json.decode(encode(dict.fromkeys(value, 0)))) < len(value):
        raise ValueError('Two keys of a dict have the same JSON form, such as 1 and "1". Use keys of one type.')


def _check_restored(instance: Any) -> None:
    try:
        data = encode(instance)
    except TypeError:
        # The encoding of the whole value reports this error. taskiq's encoding knows more types.
        return
    with suppress(msgspec.ValidationError):
        restored = as_type(msgspec.json.decode(data), type(instance))
        if restored == instance or encode(restored) == data:
            return
    raise ValueError(
        f"{type(instance).__name__} cannot be restored from its own JSON, for example because a validator changes a "
        "field again. Pass a dict instead."
    )


def as_type(value: Any, type: Any) -> Any:
    """Converts a decoded JSON value to `type`. Raises `msgspec.ValidationError` if it does not match."""
    if type is Any or type is value.__class__:
        return value
    return _converter_of(type)(value)


def check_type(type: Any, subject: str = "`type`") -> None:
    """Raises `TypeError` if no payload can be converted to `type`. `subject` says where the type comes from."""
    if type is Any:
        return
    try:
        _check_classes(type)
    except Exception as error:
        # msgspec evaluates the annotations of each field, which may raise any error.
        raise TypeError(
            f"{subject} is {type!r}, to which a payload cannot be converted: {str(error).rstrip('.')}. Pass another "
            "`type`, or `type=Any` for plain JSON. For several kinds of messages, use a union of tagged "
            "`msgspec.Struct` classes, or a pydantic `RootModel`."
        ) from error


def _cached_if_hashable(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Caches a function of a type. A type is not hashable if it has such metadata in `Annotated`."""
    cached = lru_cache(1_000)(function)

    def call(type: Any) -> Any:
        try:
            return cached(type)
        except TypeError:
            return function(type)

    return call


@_cached_if_hashable
def _check_classes(type: Any) -> None:
    _converter_of(type)
    if is_pydantic_dataclass(type):
        return
    node = msgspec.inspect.type_info(type)
    for member in getattr(node, "types", (node,)):
        # msgspec accepts any class, but only passes on the values that already are its instances.
        kind = member.cls if isinstance(member, msgspec.inspect.CustomType) else object
        if not is_model(kind) and not any(issubclass(each, kind) for each in (dict, list, bytes, *_SCALARS)):
            raise TypeError(f"{kind.__name__} has no JSON form")


#: gevent does not replace this class, whose objects then work across system threads.
_analysis_lock = RLock()


@_cached_if_hashable
def _converter_of(type: Any) -> Callable[[Any], Any]:
    if is_pydantic_dataclass(type):
        return partial(instance_of, type, convert=as_type)
    # msgspec can crash if two threads analyze a new type at once.
    with _analysis_lock:
        msgspec.json.Decoder(type)
    # JSON object keys are always strings. `str_keys` converts them to the declared key type, such as `int`.
    convert = partial(msgspec.convert, type=type, str_keys=True, dec_hook=_as_model)
    if has_pydantic_dataclass(node := msgspec.inspect.type_info(type)):
        return lambda value: convert(with_instances(value, node, as_type))
    return convert


def _as_model(kind: Any, value: Any) -> Any:
    """Converts a value to a pydantic model. For any other class, msgspec then reports the mismatch."""
    # A strict model accepts a date as a string only from JSON.
    return kind.model_validate_json(encode(value)) if is_model(kind) else value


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
