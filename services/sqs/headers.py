"""What a message has beside its body: attributes for SQS's clients, headers for all others.

The rule of the file: a text is a JSON text, and a number a JSON number, so that clients of either kind read what the
others wrote. What JSON has no word for (binary values, types with a label) is an object with the members that SQS
gives it. What SQS itself notes of a message stands beside them, under names that no attribute may have.
"""

import re
from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import Raw

from mufakat_server.common.json import encode
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.shapes import MessageAttributes, MessageAttributeValue

#: Attributes of one message.
ATTRIBUTES_MAX = 10

#: Before the names of what SQS notes.
NOTED = "AWS."
SENT, GROUP, DEDUP_ID, TRACE = (
    f"{NOTED}{name}" for name in ("SentTimestamp", "MessageGroupId", "MessageDeduplicationId", "TraceHeader")
)

_NAME = re.compile(r"(?!aws\.|amazon\.)(?!\.)(?!.*\.\.)[a-z0-9_.-]{1,256}(?<!\.)", re.IGNORECASE)
_TYPE = re.compile(r"(String|Number|Binary)(\..+)?")
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_JSON_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
#: Letters of a type, its label included.
TYPE_MAX = 256

_decode = msgspec.json.Decoder(dict[str, Raw]).decode


def check_attributes(attributes: MessageAttributes) -> int:
    """How many bytes they count for.

    Raises:
        SqsError: one of them is none.
    """
    if len(attributes) > ATTRIBUTES_MAX:
        raise _wrong(f"A message has at most {ATTRIBUTES_MAX} attributes, not {len(attributes)}.")
    size = 0
    for name, value in attributes.items():
        if not _NAME.fullmatch(name):
            raise _wrong(f"`{name[:60]}` cannot be the name of an attribute.")
        kind = _TYPE.fullmatch(value.data_type)
        if kind is None or len(value.data_type) > TYPE_MAX:
            raise _wrong(f"The type of the attribute `{name}` must be String, Number or Binary, or `String.label`.")
        values = {"StringValue": value.string_value, "BinaryValue": value.binary_value}
        wanted = "BinaryValue" if kind[1] == "Binary" else "StringValue"
        content = values.pop(wanted)
        if not content or any(values.values()):
            raise _wrong(f"The attribute `{name}` must have a {wanted} that is not empty, and no other value.")
        if kind[1] == "Number" and not _NUMBER.fullmatch(str(content)):
            raise _wrong(f"The attribute `{name}` must be a number.")
        size += len(name.encode()) + len(value.data_type.encode())
        size += len(content) if isinstance(content, bytes) else len(content.encode())
    return size


def _wrong(message: str) -> SqsError:
    return SqsError("InvalidParameterValue", message)


def headers_of(attributes: MessageAttributes, noted: Mapping[str, str | int | None]) -> bytes:
    """Both as one JSON object; what is None is left out."""
    headers: dict[str, Any] = {name: _header(value) for name, value in attributes.items()}
    return encode(headers | {name: value for name, value in noted.items() if value is not None})


def _header(value: MessageAttributeValue) -> Any:
    text = value.string_value or ""
    if value.data_type == "String":
        return text
    if value.data_type == "Number" and _JSON_NUMBER.fullmatch(text):
        return Raw(text.encode())
    return value


def read_headers(headers: bytes) -> tuple[MessageAttributes, dict[str, str]]:
    """The attributes, and what SQS noted."""
    attributes: MessageAttributes = {}
    noted: dict[str, str] = {}
    for name, value in _decode(headers).items() if headers else ():
        if name.startswith(NOTED):
            noted[name] = text_of(bytes(value))
        else:
            attributes[name] = _attribute(bytes(value))
    return attributes, noted


def _attribute(value: bytes) -> MessageAttributeValue:
    if value[:1] in b"-0123456789":
        return MessageAttributeValue(data_type="Number", string_value=value.decode())
    if value.startswith(b"{"):
        try:
            return msgspec.json.decode(value, type=MessageAttributeValue)
        except msgspec.ValidationError:
            # Another client's, and it means something to that one.
            pass
    return MessageAttributeValue(data_type="String", string_value=text_of(value))


def text_of(value: bytes) -> str:
    """What JSON says, as a text: a text is itself, and everything else its JSON."""
    return msgspec.json.decode(value, type=str) if value.startswith(b'"') else value.decode()
