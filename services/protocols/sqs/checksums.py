"""Computes the MD5 checksums with which SDKs verify the integrity of a message."""

from collections.abc import Mapping
from hashlib import md5

from .shapes import MessageAttributeValue

_TEXT, _BINARY = b"\x01", b"\x02"


def md5_of_text(text: str) -> str:
    return md5(text.encode(), usedforsecurity=False).hexdigest()


def md5_of_attributes(attributes: Mapping[str, MessageAttributeValue]) -> str:
    """Returns the checksum of a message's attributes. They are hashed in name order, with length-prefixed fields."""
    sum_ = md5(usedforsecurity=False)
    for name, value in sorted(attributes.items()):
        kind = _BINARY if value.binary_value else _TEXT
        content = value.binary_value or (value.string_value or "").encode()
        sum_.update(_with_length(name.encode()) + _with_length(value.data_type.encode()) + kind)
        sum_.update(_with_length(content))
    return sum_.hexdigest()


def _with_length(part: bytes) -> bytes:
    return len(part).to_bytes(4, "big") + part
