"""Formats the *subject* of a command, such as its lock, key or message, for a reader with certain prefixes.

Each function returns None if the reader may not see the subject, and an empty text if the data has no such subject.
The results are short and printable.
"""

from collections.abc import Callable

from mufakat_server.common.wire import Packed

#: Maximum number of characters that are shown of a name.
NAME_LENGTH_MAX = 40
#: Only this many characters of a stored name are decoded. One character of an escaped Redis key takes up to 12.
DECODED_LENGTH_MAX = 16 * NAME_LENGTH_MAX
#: A name with one of these characters is quoted. Otherwise it could look like several names or commands.
_SEPARATORS = frozenset(' ,;"')

Subject = Callable[[Packed, tuple[str, ...]], str | None]


def name(packed: Packed, prefixes: tuple[str, ...]) -> str | None:
    """A lock, a queue, a schedule or a tag."""
    text = first_of(packed)
    if not isinstance(text, str):
        return ""
    return printable(text) if text.startswith(prefixes) else None


def numbered(noun: str) -> Subject:
    """Returns the subject for ids, such as `message 17`. The entry does not tell which queue an id belongs to, so a
    token with prefixes sees no ids."""

    def subject(packed: Packed, prefixes: tuple[str, ...]) -> str | None:
        number = first_of(packed)
        if not isinstance(number, int):
            return ""
        return f"{noun} {number}" if "" in prefixes else None

    return subject


def public(packed: Packed, prefixes: tuple[str, ...]) -> str:
    """A node id or a log version. `/status` shows these to every reader."""
    value = packed.scalar()
    return printable(str(value)) if isinstance(value, str | int) else ""


def printable(text: str) -> str:
    """Shortens a name, and escapes the characters that could control a terminal or the direction of text."""
    shown = text[: NAME_LENGTH_MAX + 1]
    if not shown.isprintable():
        shown = "".join(each if each.isprintable() else ascii(each)[1:-1] for each in shown)
    if len(shown) > NAME_LENGTH_MAX:
        shown = shown[: NAME_LENGTH_MAX - 3] + "..."
    return shown if shown and _SEPARATORS.isdisjoint(shown) else '"' + shown.replace('"', '\\"') + '"'


def printable_bytes(given: bytes) -> str:
    return printable(given[:DECODED_LENGTH_MAX].decode(errors="backslashreplace"))


def first_of(packed: Packed) -> str | bytes | int | None:
    """Returns a plain value, or the first field of a row such as `(key, value, ttl_ms)`."""
    value = packed.scalar()
    return packed.item(0).scalar() if value is None else value
