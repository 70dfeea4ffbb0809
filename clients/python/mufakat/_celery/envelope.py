"""Converts between a kombu message and the payload that carries it.

The payload is usually the message itself, so that operators can read it. A header may have a value that the cluster's
JSON cannot carry, such as half an emoji in Celery's description of the arguments. The payload is then a string with
kombu's own JSON, which Redis would store too.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping
from typing import Any, Literal

import msgspec
from kombu.utils import json

from .._encoding import encode
from .._values import as_stored


class _Properties(msgspec.Struct):
    delivery_info: dict[str, Any]
    body_encoding: Literal["base64", ""] | None = None


class _Envelope(msgspec.Struct, rename="kebab"):
    properties: _Properties
    body: Any = None
    headers: dict[str, Any] | None = None
    content_type: str | None = None
    content_encoding: str | None = None


def payload_of(message: Mapping[str, Any]) -> Any:
    try:
        encode(as_stored(message))
    except (TypeError, ValueError):
        return json.dumps(message)
    return message


def message_in(payload: Any) -> Any:
    """Reverses `payload_of`."""
    return json.loads(payload) if isinstance(payload, str) else payload


def checked_message_in(payload: Any) -> Any:
    """Like `message_in`, but raises if the message lacks kombu's format. Any client can send other JSON."""
    message = message_in(payload)
    envelope = msgspec.convert(message, _Envelope)
    if envelope.body and envelope.properties.body_encoding:
        b64decode(envelope.body.encode())
    return message
