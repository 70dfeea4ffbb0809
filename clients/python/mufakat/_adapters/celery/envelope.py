"""Converts between a kombu message and the payload that carries it.

The payload is usually the message itself, so that operators can read it. A header may have a value that the cluster's
JSON cannot carry, such as half an emoji in Celery's description of the arguments. The payload is then a string with
kombu's own JSON, which Redis would store too.

A header or a property may also have a type that only kombu's JSON restores, such as a `Decimal`, or a `UUID` as the
task's id. The message then has an additional field with that JSON. A reader that ignores the field gets text.
"""

from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Literal

import msgspec
from kombu.utils import json

from ..._values.encoding import encode
from ..._values.forms import as_stored

_TYPED_FIELD = "mufakat-typed"
_SECTIONS = ("headers", "properties")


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
        data = encode(as_stored(message))
    except TypeError, ValueError:
        return json.dumps(message)
    sections = [message.get(each) for each in _SECTIONS]
    if (plain := msgspec.json.decode(encode(sections))) != sections and (typed := _typed_values(sections, plain)):
        return {**message, _TYPED_FIELD: typed}
    # The message is not checked and encoded a second time.
    return msgspec.Raw(data)


def _typed_values(sections: list[Any], plain: list[Any]) -> list[tuple[str, str, str]]:
    """Returns the section, the name and kombu's JSON of each value that kombu restores better than plain JSON."""
    found = []
    for section, values, forms in zip(_SECTIONS, sections, plain, strict=True):
        for name, value in (values or {}).items():
            # A type that kombu does not know, such as a set, keeps the library's JSON form.
            with suppress(TypeError, ValueError, KeyError):
                if value != forms[name] and json.loads(text := json.dumps(value)) != forms[name]:
                    found.append((section, name, text))
    return found


def message_in(payload: Any) -> Any:
    """Reverses `payload_of`."""
    if isinstance(payload, str):
        return json.loads(payload)
    if not isinstance(payload, dict) or _TYPED_FIELD not in payload:
        return payload
    message = dict(payload)
    for section, name, text in message.pop(_TYPED_FIELD):
        message[section] = {**message[section], name: json.loads(text)}
    return message


def checked_message_in(payload: Any) -> Any:
    """Like `message_in`, but raises if the message lacks kombu's format. Any client can send other JSON."""
    message = message_in(payload)
    envelope = msgspec.convert(message, _Envelope)
    if envelope.body and envelope.properties.body_encoding:
        b64decode(envelope.body.encode())
    return message
