"""Encodes values as JSON, and rejects NaN and infinity.

msgspec writes these numbers as `null`, which silently changes the value. All requests are therefore encoded here.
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


def encode(value: Any) -> bytes:
    """Returns the value as JSON.

    Raises:
        NotFinite: the value contains NaN or infinity.
        TypeError: the value has a type that JSON cannot represent.
    """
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
