"""Encodes values as JSON, and rejects NaN and infinity.

msgspec writes these numbers as `null`, which silently changes the value. All requests are therefore encoded here.
A pydantic model is encoded as its fields. pydantic is not imported, because it is not a required dependency.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from math import isfinite
from typing import Any

import msgspec

_as_json = msgspec.json.Encoder().encode
_as_msgpack = msgspec.msgpack.Encoder().encode
#: Finds the MessagePack encoding of NaN or infinity. It can also match other data that has the same bytes.
_find_non_finite = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]").search


class NotFinite(ValueError):
    """A value contains NaN or infinity."""


def is_model(kind: Any) -> bool:
    """Returns True if `kind` is the class of a pydantic model."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def _fields_of(model: Any) -> Any:
    if not is_model(type(model)):
        raise TypeError(f"Encoding objects of type {type(model).__name__} is unsupported")
    # In JSON mode, pydantic would replace NaN with null.
    check_finite(model.model_dump(round_trip=True))
    return model.model_dump(mode="json", by_alias=True, round_trip=True)


_as_json_with_models = msgspec.json.Encoder(enc_hook=_fields_of).encode


def encode(value: Any) -> bytes:
    """Returns the value as JSON.

    Raises:
        NotFinite: the value contains NaN or infinity.
        TypeError: the value has a type that JSON cannot represent.
    """
    data = _as_json_with_models(value)
    if b"null" in data:
        check_finite(value)
    return data


def encode_without_models(value: Any) -> bytes:
    """Like `encode`, but raises `TypeError` for a pydantic model."""
    data = _as_json(value)
    if b"null" in data:
        check_finite(value)
    return data


def check_finite(value: Any) -> None:
    """Raises `NotFinite` if the value contains NaN or infinity, at any depth."""
    # Fast path: MessagePack preserves these numbers, and searching its bytes is many times faster than the loop
    # below. The loop still handles values that MessagePack cannot encode, such as integers of more than 64 bits.
    with suppress(OverflowError, TypeError):
        if not _find_non_finite(_as_msgpack(value)):
            return
    pending = [msgspec.to_builtins(value, enc_hook=lambda _: None)]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            pending += item.values()
        elif isinstance(item, list | tuple):
            pending += item
        elif isinstance(item, float) and not isfinite(item):
            raise NotFinite(f"The value contains {item}, which JSON cannot represent. Use None or a string.")


def decoded_with_non_finite(value: Any) -> Any:
    """Returns the value after a JSON round trip that preserves NaN and infinity."""
    builtins = msgspec.to_builtins(value, str_keys=True, enc_hook=msgspec.json.decode)
    return json.loads(json.dumps(builtins))
