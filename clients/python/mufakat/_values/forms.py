"""Converts between application values and their JSON form, which the manual states under "Values".

A whole value of bytes is stored as `{"$bytes": "<base64>"}`, which Redis clients also read and write. Bytes in a
field of a class are base64 text, which the field's type restores. Nothing would restore bytes in a plain list or
dict, or in a field of another type, so they are refused.
"""

import asyncio
from base64 import b64encode
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from datetime import datetime, time, timedelta
from functools import lru_cache, partial
from itertools import chain, compress, repeat
from operator import is_
from types import NoneType
from typing import Any

import msgspec
import msgspec.inspect

from .encoding import encode, has_seconds, is_model
from .fields import analysis_lock, fields_of
from .pydantic_dataclasses import has_pydantic_dataclass, instance_of, is_pydantic_dataclass, with_instances

#: Maximum number of values and of bytes in one request.
BATCH_MAX = 1_000
BATCH_BYTES_MAX = 512 * 1024

_BYTES_KEY = "$bytes"
_BINARY = (bytes, bytearray, memoryview)
_SCALARS = frozenset({NoneType, bool, int, float, str})
_are_scalars = _SCALARS.issuperset
_are_strings = frozenset({str}).issuperset
_BYTES_IN_COLLECTION = (
    "Bytes in a list, a dict or a header would arrive as text. Pass them as the whole value or as a field of a "
    "dataclass, or convert them with `base64`."
)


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
    if isinstance(value, OrderedDict):
        value = dict(value)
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
    """Searches a value for parts that JSON would change silently. A pydantic model is checked when it is encoded.

    Raises:
        TypeError: the value contains bytes that nothing restores, or a field that would be omitted.
        ValueError: keys would merge or move, a time would change, or a pydantic dataclass would not be restored.
    """
    # Most values are flat.
    if type(value) is dict and _are_strings(map(type, value)):
        _check_all(value.values(), _BYTES_IN_COLLECTION)
    else:
        _check_all(value if type(value) is list else (value,), _BYTES_IN_COLLECTION)


def _check_all(parts: Collection[Any], bytes_error: str | None) -> None:
    """Checks the parts of each class together, so that no Python code runs for each row of a table.

    `bytes_error` is None if an annotation restores the bytes in these parts.
    """
    if _are_scalars(map(type, parts)):
        return
    kinds: set[Any] = set(map(type, parts))
    for kind in kinds - _SCALARS:
        same = parts if len(kinds) == 1 else [*compress(parts, map(is_, map(type, parts), repeat(kind)))]
        if issubclass(kind, _BINARY):
            if bytes_error is not None:
                raise TypeError(bytes_error)
        elif issubclass(kind, dict):
            if kind.__iter__ is not dict.__iter__ or not _are_strings(map(type, chain.from_iterable(same))):
                _check_keys(same, bytes_error)
            _check_contents(same, dict.values, bytes_error)
        elif fields := fields_of(kind):
            for name, error in fields.items():
                _check_all([*map(getattr, same, repeat(name), repeat(None))], error)
            if is_pydantic_dataclass(kind):
                for each in same:
                    _check_restored(each)
        elif issubclass(kind, (list, tuple, set, frozenset)):
            _check_contents(same, iter, bytes_error)
        elif issubclass(kind, (datetime, time)):
            _check_offsets(set(map(kind.utcoffset, same)))


def _check_contents(
    collections: Collection[Any], items_of: Callable[[Any], Iterable[Any]], bytes_error: str | None
) -> None:
    if not _are_scalars(map(type, chain.from_iterable(map(items_of, collections)))):
        # The parts of a value that contains itself twice would otherwise double at each level.
        distinct = dict(zip(map(id, collections), collections, strict=True)).values()
        _check_all([*chain.from_iterable(map(items_of, distinct))], bytes_error)


def _check_keys(dicts: Collection[Any], bytes_error: str | None) -> None:
    _check_contents(dicts, dict.keys, bytes_error)
    for each in dicts:
        # msgspec reads a subclass like a plain dict, which has the order of insertion.
        if type(each) is not dict and [*each] != [*dict.keys(each)]:
            raise ValueError(f"This {type(each).__name__} would lose the order of its keys. Convert it with `dict`.")
        if len(set(map(type, each))) > 1 and len(msgspec.json.decode(encode(dict.fromkeys(each, 0)))) < len(each):
            raise ValueError('Two keys of a dict have the same JSON form, such as 1 and "1". Use keys of one type.')


def _check_offsets(offsets: Iterable[timedelta | None]) -> None:
    if any(map(has_seconds, offsets)):
        raise ValueError(
            "A time has a UTC offset with seconds, which its JSON form would lose. Many zones have such an offset "
            "for early dates. Convert it to UTC."
        )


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
    converted = _converter_of(type)(value)
    # msgspec reads text as base64, which would turn a word such as "test" into other bytes.
    if value.__class__ is str and isinstance(converted, _BINARY):
        raise msgspec.ValidationError("Expected `bytes`, got `str`")
    return converted


def _field_as_type(value: Any, type: Any) -> Any:
    """Like `as_type`, for a field of a class, in which bytes are base64 text."""
    return value if type is Any or type is value.__class__ else _converter_of(type)(value)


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


@_cached_if_hashable
def _converter_of(type: Any) -> Callable[[Any], Any]:
    if is_pydantic_dataclass(type):
        return partial(instance_of, type, convert=_field_as_type)
    with analysis_lock:
        msgspec.json.Decoder(type)
    # JSON object keys are always strings. `str_keys` converts them to the declared key type, such as `int`.
    convert = partial(msgspec.convert, type=type, str_keys=True, dec_hook=_as_model)
    if has_pydantic_dataclass(node := msgspec.inspect.type_info(type)):
        return lambda value: convert(with_instances(value, node, _field_as_type))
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
