"""Checks that a payload has kombu's format. Any client can send other JSON to the same queue."""

from __future__ import annotations

from base64 import b64decode
from typing import Any, Literal

import msgspec


class _Properties(msgspec.Struct):
    delivery_info: dict[str, Any]
    body_encoding: Literal["base64", ""] | None = None


class _Envelope(msgspec.Struct, rename="kebab"):
    properties: _Properties
    body: Any = None
    headers: dict[str, Any] | None = None
    content_type: str | None = None
    content_encoding: str | None = None


def checked_envelope(payload: Any) -> Any:
    """Returns the payload. Raises an exception if kombu cannot build a message from it."""
    envelope = msgspec.convert(payload, _Envelope)
    if envelope.body and envelope.properties.body_encoding:
        b64decode(envelope.body.encode())
    return payload
