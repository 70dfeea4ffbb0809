"""Encodes values as JSON, and refuses the numbers that JSON does not have.

msgspec writes NaN and infinity as `null`, which changes the value without an error. So all requests are encoded here.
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
#: Finds a float of MessagePack whose exponent bits are all set. Other data can contain the same bytes.
_find_non_finite = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]").search


class NotFinite(ValueError):
    """A value contains NaN or infinity."""


def encode(value: Any) -> bytes:
    """Returns the value as JSON.

    Raises:
        NotFinite: it contains NaN or infinity.
        TypeError: JSON has no form for its type.
    """
    data = _as_json(value)
    if b"null" in data:
        check_finite(value)
    return data


def check_finite(value: Any) -> None:
    """Raises `NotFinite` if the value contains NaN or infinity, at any depth."""
    # MessagePack keeps these numbers, and a search in it is many times faster than the loop below. It cannot encode
    # all values, such as integers of more than 64 bits.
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
            raise NotFinite(f"The value contains the number {item}, which JSON does not have. Use None or a string.")


def decoded_with_non_finite(value: Any) -> Any:
    """Returns what encoding and decoding make of the value, except that NaN and infinity stay."""
    builtins = msgspec.to_builtins(value, str_keys=True, enc_hook=msgspec.json.decode)
    return json.loads(json.dumps(builtins))
