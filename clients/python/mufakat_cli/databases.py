"""Converts between the cache's escaped names and the form that users see: a key and `--db`.

A Redis key that is binary or not in database 0 has an escaped name: U+0010, the number of its database, a colon, and
the percent-encoded key. The cluster accepts only one spelling of each name.
"""

import re
from urllib.parse import quote, unquote

ESCAPE = "\x10"

_UNQUOTED = bytes(range(0x20, 0x7F)).replace(b"%", b"")
#: Matches an ordinary cache key. The surrogates stand for bytes that are not valid UTF-8.
_ORDINARY = re.compile(r"[^\x00-\x1f\x7f-\x9f\udc80-\udcff]+")
_BYTES = "surrogateescape"


def escaped(database: int, key: str) -> str:
    """Returns the escaped name of a key or key prefix. In `key`, a sequence such as `%FF` stands for one byte."""
    return f"{ESCAPE}{database}:{quote(unquote(key, errors=_BYTES), _UNQUOTED, errors=_BYTES)}"


def name_in(database: int | None, key: str) -> str:
    """Returns the cache key for a key that the user gave. Without a database, the key is taken literally."""
    if database is None:
        return key
    text = unquote(key, errors=_BYTES)
    return text if database == 0 and _ORDINARY.fullmatch(text) else escaped(database, key)


def readable(name: str) -> tuple[str, int | None]:
    """Returns `(key, database)` for showing a cache key to the user. This is the inverse of `name_in`."""
    if not name.startswith(ESCAPE):
        return name, None
    database, _, key = name[1:].partition(":")
    text = unquote(key, errors=_BYTES)
    # A space is encoded, too, because it would be invisible at the end of a key.
    shown = (each if each.isprintable() and each not in "% " else quote(each, errors=_BYTES) for each in text)
    return "".join(shown), int(database)
