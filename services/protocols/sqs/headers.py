"""Converts between SQS message attributes and a message's headers, the JSON object that non-SQS clients see.

A String attribute is a JSON string and a Number is a JSON number, so both kinds of clients can read each other's
messages. Other types (`Binary`, or a custom type such as `String.label`) become objects with SQS's field names.
System attributes are stored in the same object under the reserved prefix `AWS.`. For example:

    {"color": "red", "size": 3, "icon": {"DataType": "Binary", "BinaryValue": "AQI="}, "AWS.SentTimestamp": 17}
"""

import re
from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import Raw

from mufakat_server.common.json import encode

from .errors import SHOWN_MAX, SqsError
from .shapes import MessageAttributes, MessageAttributeValue
from .texts import check_text, is_valid_text

ATTRIBUTES_MAX = 10

#: Prefix of the headers that store system attributes.
SYSTEM_PREFIX = "AWS."
SENT, GROUP, DEDUP_ID, TRACE = (
    f"{SYSTEM_PREFIX}{name}" for name in ("SentTimestamp", "MessageGroupId", "MessageDeduplicationId", "TraceHeader")
)

_NAME = re.compile(r"(?!aws\.|amazon\.)(?!\.)(?!.*\.\.)[a-z0-9_.-]{1,256}(?<!\.)", re.IGNORECASE)
_TYPE = re.compile(r"(String|Number|Binary)(\..+)?")
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_JSON_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
#: Maximum length of a data type, including a custom suffix such as `.label`.
TYPE_MAX = 256

_decode = msgspec.json.Decoder(dict[str, Raw]).decode


def attribute_bytes(attributes: MessageAttributes) -> int:
    """Returns the bytes that the attributes add to the message size."""
    return sum(
        len(f"{name}{value.data_type}{value.string_value or ''}".encode()) + len(value.binary_value or b"")
        for name, value in attributes.items()
    )


def check_attributes(attributes: MessageAttributes) -> None:
    """Raises `SqsError` if the name, the type or the value of an attribute is invalid."""
    if (count := len(attributes)) > ATTRIBUTES_MAX:
        raise _wrong(f"Number of message attributes [{count}] exceeds the allowed maximum [{ATTRIBUTES_MAX}].")
    for name, value in attributes.items():
        if not _NAME.fullmatch(name):
            raise _wrong(
                f"The message attribute name '{name[:SHOWN_MAX]}' is invalid. Attribute name can contain A-Z, a-z, "
                "0-9, underscore (_), hyphen (-), and period (.) characters. It has at most 256 characters, does not "
                "begin with AWS. or Amazon., and has periods only between other characters."
            )
        kind = _TYPE.fullmatch(value.data_type)
        if kind is None or len(value.data_type) > TYPE_MAX or not is_valid_text(value.data_type):
            raise _wrong(
                f"The message attribute '{name}' has an invalid message attribute type, the set of supported type "
                "prefixes is Binary, Number, and String."
            )
        values = {"StringValue": value.string_value, "BinaryValue": value.binary_value}
        wanted = "BinaryValue" if kind[1] == "Binary" else "StringValue"
        subject = f"Message (user) attribute '{name}'"
        if not values.pop(wanted):
            raise _wrong(f"{subject} must contain a non-empty value of type '{kind[1]}'.")
        if any(values.values()):
            raise _wrong(f"{subject} must have a {wanted} and no other value.")
        if kind[1] == "Number" and not _NUMBER.fullmatch(value.string_value or ""):
            raise _wrong(f"Can't cast the value of message (user) attribute '{name}' to a number.")
        check_text(value.string_value or "", "InvalidParameterValue")


def _wrong(message: str) -> SqsError:
    return SqsError("InvalidParameterValue", message)


def headers_of(attributes: MessageAttributes, system_headers: Mapping[str, str | int | None]) -> bytes:
    """Encodes message attributes and system attributes as one JSON object. Omits values that are None."""
    headers: dict[str, Any] = {name: _header(value) for name, value in attributes.items()}
    return encode(headers | {name: value for name, value in system_headers.items() if value is not None})


def _header(value: MessageAttributeValue) -> Any:
    text = value.string_value or ""
    if value.data_type == "String":
        return text
    if value.data_type == "Number" and _JSON_NUMBER.fullmatch(text):
        return Raw(text.encode())
    return value


def read_headers(headers: bytes) -> tuple[MessageAttributes, dict[str, str]]:
    attributes: MessageAttributes = {}
    system_headers: dict[str, str] = {}
    for name, value in _decode(headers).items() if headers else ():
        if name.startswith(SYSTEM_PREFIX):
            system_headers[name] = text_of(bytes(value))
        else:
            attributes[name] = _attribute(bytes(value))
    return attributes, system_headers


def _attribute(value: bytes) -> MessageAttributeValue:
    if value[:1] in b"-0123456789":
        return MessageAttributeValue(data_type="Number", string_value=value.decode())
    if value.startswith(b"{"):
        try:
            return msgspec.json.decode(value, type=MessageAttributeValue)
        except msgspec.ValidationError:
            # A non-SQS client wrote this object. Return it as a string.
            pass
    return MessageAttributeValue(data_type="String", string_value=text_of(value))


def text_of(value: bytes) -> str:
    """Returns the content of a JSON string, or the JSON text of any other value."""
    return msgspec.json.decode(value, type=str) if value.startswith(b'"') else value.decode()
