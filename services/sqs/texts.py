"""Which texts a message may have: those that XML can hold, since every client must be able to receive it."""

import re

from mufakat_server.services.sqs.errors import SqsError

_NOT_IN_XML = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def check_text(text: str) -> None:
    """To be called for each message that is sent: of a batch, the others are sent all the same.

    Raises:
        SqsError: `InvalidMessageContents`.
    """
    found = _NOT_IN_XML.search(text)
    if found is not None:
        raise SqsError(
            "InvalidMessageContents",
            f"The character #x{ord(found[0]):X} at position {found.start()} cannot be in a message, as XML has none "
            "such; encode the message, as base64 perhaps.",
        )


def as_xml(text: str) -> str:
    """The text between two tags. What XML cannot hold is replaced: it came in another way than by SQS."""
    text = _NOT_IN_XML.sub("\ufffd", text).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    # A parser makes one line feed of the two characters that end a line, and the checksum would be wrong.
    return text.replace("\r", "&#xD;")
