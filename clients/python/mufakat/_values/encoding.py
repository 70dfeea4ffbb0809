"""Encodes values as JSON, and rejects NaN and infinity.

msgspec writes these numbers as `null`, which silently changes the value. All requests are therefore encoded here.
A subclass of `str`, `int` or `float` is encoded as its base class, as in `json.dumps`. A pydantic model is encoded as
its fields. pydantic is not imported, because it is not a required dependency.
"""

import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import datetime, time, timedelta
from functools import lru_cache, partial
from itertools import starmap
from math import isfinite
from typing import Any

import msgspec

_as_json = msgspec.json.Encoder().encode
_as_msgpack = msgspec.msgpack.Encoder().encode
#: Finds the MessagePack encoding of NaN or infinity. It can also match other data that has the same bytes.
_find_non_finite = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]").search
#: pydantic writes this in place of a secret.
_MASK = b"**********"
_LISTS = (list, tuple, set, frozenset, deque)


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
    advice = (
        ", for example because of an alias, a secret, bytes under `Any`, or keys with the same text. Annotate the "
        "exact types"
    )
    for by_alias in (True, False):
        options = {"mode": "json", "round_trip": True, "by_alias": by_alias, "exclude_unset": exclude_unset}
        fields = model.model_dump(**options)
        with suppress(ValueError):
            restored = kind.model_validate_json(data := _as_json(fields))
            is_masked = _MASK in data and restored.model_dump() != model.model_dump()
            is_same = not is_masked and restored.model_dump(**options) == fields
            if is_same and not has_lost(sent, restored.model_dump(round_trip=True)):
                if not (name := _may_omit(kind) and _omitted_in(model, restored)):
                    return fields
                advice = f", which omits {name}. Remove `exclude`, or declare each key of a `TypedDict`"
    raise ValueError(f"{kind.__name__} cannot be restored from its own JSON{advice}, or pass a dict instead.")


def has_lost(sent: Any, restored: Any) -> bool:
    """Returns True if bytes have become text, keys have merged, or a UTC offset has lost its seconds."""
    if sent == restored:
        return False
    if isinstance(sent, Mapping) and isinstance(restored, Mapping):
        return len(sent) != len(restored) or has_lost([*sent.items()], [*restored.items()])
    if isinstance(sent, _LISTS) and isinstance(restored, _LISTS):
        return any(map(has_lost, sent, restored, strict=False))
    if isinstance(sent, datetime | time):
        return has_seconds(sent.utcoffset())
    return isinstance(sent, bytes | bytearray)


def _omitted_in(sent: Any, restored: Any) -> str | None:
    """Names a field or a key that pydantic has not written. Only the objects show it, not their dumps."""
    pairs: Iterable[tuple[Any, Any]] = ()
    if is_model(kind := type(restored)) or is_dataclass(kind):
        declared = kind.model_fields if is_model(kind) else getattr(kind, "__pydantic_fields__", {})
        changed = []
        for name in declared or getattr(kind, "__dataclass_fields__", ()):
            if (pair := (getattr(sent, name, None), getattr(restored, name, None)))[0] != pair[1]:
                is_excluded = getattr(declared.get(name), "exclude", False)
                if is_excluded or name not in getattr(restored, "model_fields_set", (name,)):
                    return f"{kind.__name__}.{name}"
                changed.append(pair)
        pairs = changed
    elif isinstance(sent, Mapping) and isinstance(restored, Mapping):
        if len(sent) > len(restored):
            return "a key of a dict"
        pairs = ((part, restored[key]) for key, part in sent.items() if key in restored)
    elif isinstance(sent, Sequence) and isinstance(restored, list | tuple | deque):
        pairs = zip(sent, restored, strict=False)
    elif isinstance(sent, Set) and isinstance(restored, Set):
        pairs = zip(sent - restored, restored - sent, strict=False)
    return next(filter(None, starmap(_omitted_in, pairs)), None)


def has_seconds(offset: timedelta | None) -> bool:
    """Returns True for a UTC offset that the JSON form would round to minutes."""
    return offset is not None and bool(offset % timedelta(minutes=1))


@lru_cache(1_000)
def _has_iterator(kind: Any) -> bool:
    return "'type': 'generator'" in repr(kind.__pydantic_core_schema__)


@lru_cache(1_000)
def _may_omit(kind: Any) -> bool:
    """Returns True if the model has an option or a function for its serialization, or a `TypedDict`."""
    return bool(re.search("'serialization|'typed-dict'", repr(kind.__pydantic_core_schema__)))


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
