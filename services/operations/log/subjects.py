"""Formats the *subject* of a command, such as its lock, key or message, for a reader with certain prefixes.

Each function returns None if the reader may not see the subject, and an empty text if the data has no such subject.
The results are short and printable.
"""

from collections.abc import Callable

from mufakat_server.common.settings.tokens import ALL_NAMES, Prefixes
from mufakat_server.common.wire import Packed
from mufakat_server.services.cache.databases import key_in, stored_prefixes
from mufakat_server.services.cache.replicated.commands import KEY_EVENT

#: Maximum number of characters that are shown of a name.
NAME_LENGTH_MAX = 40
#: Only this many characters of a stored name are decoded. One character of an escaped Redis key takes up to 12.
_DECODED_LENGTH_MAX = 16 * NAME_LENGTH_MAX
#: A name with one of these characters is quoted. Otherwise it could look like several names or commands.
_SEPARATORS = frozenset(' ,;"')

Subject = Callable[[Packed, Prefixes], str | None]


def name(packed: Packed, prefixes: Prefixes) -> str | None:
    """A lock, a queue, a schedule or a tag."""
    text = _first(packed)
    if not isinstance(text, str):
        return ""
    return printable(text) if text.startswith(prefixes) else None


def key(packed: Packed, prefixes: Prefixes) -> str | None:
    """A cache key. A Redis key appears as its client wrote it, with its database unless that is 0."""
    text = _first(packed)
    if not isinstance(text, str):
        return ""
    if not text.startswith(stored_prefixes(prefixes)):
        return None
    database, given = key_in(text[:_DECODED_LENGTH_MAX])
    return _printable_bytes(given) + (f" (db {database})" if database else "")


def channel(message: Packed, prefixes: Prefixes) -> str | None:
    """The channel of a Pub/Sub message."""
    if message.item(0).scalar() == KEY_EVENT:
        # Its channel can contain a key, so the beginning of the channel does not tell who may see it.
        return "(key event)"
    given = message.item(1).scalar()
    if not isinstance(given, bytes):
        return ""
    return _printable_bytes(given) if given.startswith(tuple(each.encode() for each in prefixes)) else None


def numbered(noun: str) -> Subject:
    """Returns the subject for ids, such as `message 17`. The entry does not tell which queue an id belongs to, so a
    token with prefixes sees no ids."""

    def subject(packed: Packed, prefixes: Prefixes) -> str | None:
        number = _first(packed)
        if not isinstance(number, int):
            return ""
        return f"{noun} {number}" if prefixes == ALL_NAMES else None

    return subject


def public(packed: Packed, prefixes: Prefixes) -> str:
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


def _printable_bytes(given: bytes) -> str:
    return printable(given[:_DECODED_LENGTH_MAX].decode(errors="backslashreplace"))


def _first(packed: Packed) -> str | bytes | int | None:
    """Returns a plain value, or the first field of a row such as `(key, value, ttl_ms)`."""
    value = packed.scalar()
    return packed.item(0).scalar() if value is None else value
