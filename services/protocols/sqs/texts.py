"""Restricts message text to the characters that XML allows, because the SQS Query protocol delivers it in XML."""

import re

from .errors import SqsError

_NOT_IN_XML = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def is_valid_text(text: str) -> bool:
    return _NOT_IN_XML.search(text) is None


def check_text(text: str, code: str = "InvalidMessageContents") -> None:
    """Raises `SqsError` for a forbidden character. Call it per message, so that only the bad one in a batch fails."""
    found = _NOT_IN_XML.search(text)
    if found is not None:
        raise SqsError(
            code,
            f"Invalid binary character '#x{ord(found[0]):X}' was found in the message body, the set of allowed "
            "characters is #x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF",
        )


def as_xml(text: str) -> str:
    """Escapes text for XML. A message from a non-SQS client may have forbidden characters, which become U+FFFD."""
    text = _NOT_IN_XML.sub("\ufffd", text).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    # An XML parser would turn CR LF into LF, and the client's check of the MD5 digest would then fail.
    return text.replace("\r", "&#xD;")
