"""Encodes values as JSON, and rejects NaN and infinity.

msgspec writes these numbers as `null`, which silently changes the value. All requests are therefore encoded here.
A subclass of `str`, `int` or `float` is encoded as its base class, as in `json.dumps`. A pydantic model is encoded as
its fields. pydantic is not imported, because it is not a required dependency.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, time, timedelta
from functools import lru_cache, partial
from math import isfinite
from operator import methodcaller
from typing import Any

import msgspec

_as_json = msgspec.json.Encoder().encode
_as_msgpack = msgspec.msgpack.Encoder().encode
#: Finds the MessagePack encoding of NaN or infinity. It can also match other data that has the same bytes.
_find_non_finite = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]").search
#: pydantic writes this in place of a secret.
_MASK = b"**********"


class NotFinite(ValueError):
    """A value contains NaN or infinity."""


def is_model(kind: Any) -> bool:
    """Returns True if `kind` is the class of a pydantic model."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def _as_base_class(value: Any) -> str | int | float | None:
    """Converts an instance of a subclass, without calling a method that it may override. Returns None for others."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, float):
        return float.__float__(value)
    # msgspec asks for a `bool` only if it is a key, which must not become "1".
    return int.__int__(value) if isinstance(value, int) and not isinstance(value, bool) else None


def _json_form(value: Any, *, exclude_unset: bool = False) -> Any:
    """Converts a value whose class msgspec does not know."""
    if (plain := _as_base_class(value)) is not None:
        return plain
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return _fields_of(value, exclude_unset)


def _fields_of(model: Any, exclude_unset: bool) -> Any:
    """Returns the JSON form of a model. Raises `ValueError` if the model's class would not restore it."""
    kind: Any = type(model)
    if _has_iterator(kind):
        raise ValueError(f"{kind.__name__} has an `Iterable` field, which encoding would use up. Use a list.")
    # In JSON mode, pydantic would replace NaN with null.
    check_finite(sent := model.model_dump(round_trip=True))
    dump = methodcaller("model_dump", mode="json", round_trip=True)
    for by_alias in (True, False):
        fields = model.model_dump(mode="json", round_trip=True, by_alias=by_alias, exclude_unset=exclude_unset)
        with suppress(ValueError):
            restored = kind.model_validate_json(data := _as_json(fields))
            is_masked = _MASK in data and restored.model_dump() != model.model_dump()
            is_same = not is_masked and dump(restored) == dump(model)
            if is_same and not _has_lost(sent, restored.model_dump(round_trip=True)):
                return fields
    raise ValueError(
        f"{kind.__name__} cannot be restored from its own JSON, for example because of an alias, a secret, bytes "
        "under `Any`, or keys with the same text. Annotate the exact types, or pass a dict instead."
    )


def _has_lost(sent: Any, restored: Any) -> bool:
    """Returns True if bytes have become text, keys have merged, or a UTC offset has lost its seconds."""
    if sent == restored:
        return False
    if isinstance(sent, dict) and isinstance(restored, dict):
        return len(sent) != len(restored) or _has_lost([*sent.items()], [*restored.items()])
    if isinstance(sent, list | tuple | set | frozenset) and isinstance(restored, list | tuple | set | frozenset):
        return any(map(_has_lost, sent, restored, strict=False))
    if isinstance(sent, datetime | time):
        return has_seconds(sent.utcoffset())
    return isinstance(sent, bytes | bytearray)


def has_seconds(offset: timedelta | None) -> bool:
    """Returns True for a UTC offset that the JSON form would round to minutes."""
    return offset is not None and bool(offset % timedelta(minutes=1))


@lru_cache(1_000)
def _has_iterator(kind: Any) -> bool:
    return "'type': 'generator'" in repr(kind.__pydantic_core_schema__)


_as_json_with_models = msgspec.json.Encoder(enc_hook=_json_form).encode
_as_json_with_set_fields = msgspec.json.Encoder(enc_hook=partial(_json_form, exclude_unset=True)).encode


def encode(value: Any, as_json: Callable[[Any], bytes] = _as_json_with_models) -> bytes:
    """Returns the value as JSON.

    Raises:
        NotFinite: the value contains NaN or infinity.
        ValueError: the value contains a pydantic model that its JSON cannot restore.
        TypeError: the value has a type that JSON cannot represent.
    """
    data = as_json(value)
    if b"null" in data:
        check_finite(value)
    return data


def encode_set_fields(value: Any) -> bytes:
    """Like `encode`, but omits the fields of a pydantic model that were not set."""
    return encode(value, _as_json_with_set_fields)


def check_finite(value: Any) -> None:
    """Raises `NotFinite` if the value contains NaN or infinity, at any depth."""
    # Fast path: MessagePack preserves these numbers, and searching its bytes is many times faster than the loop
    # below. The loop still handles values that MessagePack cannot encode, such as integers of more than 64 bits.
    with suppress(OverflowError, TypeError):
        if not _find_non_finite(_as_msgpack(value)):
            return
    pending = [msgspec.to_builtins(value, enc_hook=_as_base_class)]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            pending += item.values()
        elif isinstance(item, list | tuple):
            pending += item
        elif isinstance(item, float) and not isfinite(item):
            raise NotFinite(f"The value contains {item}, which JSON cannot represent. Use None or a string.")
