"""Maps Redis keys to cache keys. A Redis key is arbitrary bytes in one of 16 databases, and a cache key is text.

A key of database 0 that is a valid cache key stays as it is. Every other key gets an escaped name: the character
U+0010, the number of its database, a colon, and the percent-encoded key. A valid cache key has no control character,
so an escaped name never equals a key that another client has chosen.
"""

import re
from functools import cache
from urllib.parse import quote_from_bytes, unquote_to_bytes

DATABASES = 16
ESCAPE = "\x10"

#: A deliberate copy of the pattern in `common.names`. Stored names depend on this copy, so it must never change.
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_ESCAPED = re.compile(rf"{ESCAPE}(1[0-5]|[0-9]):([ -~]*)")
_UNQUOTED = bytes(range(0x20, 0x7F)).replace(b"%", b"")


def name_in(database: int, key: bytes) -> str:
    """Returns the cache key for a Redis key."""
    if not database and key:
        try:
            text = key.decode()
        except UnicodeDecodeError:
            return escaped(0, key)
        if text.isprintable() or not _CONTROL.search(text):
            return text
    return escaped(database, key)


def escaped(database: int, key: bytes) -> str:
    return f"{ESCAPE}{database}:{quote_from_bytes(key, _UNQUOTED)}"


def key_in(name: str) -> tuple[int, bytes]:
    """Returns the database and the Redis key for a cache key."""
    found = _ESCAPED.fullmatch(name)
    return (0, name.encode()) if found is None else (int(found[1]), unquote_to_bytes(found[2]))


@cache
def stored_prefixes(prefixes: tuple[str, ...]) -> tuple[str, ...]:
    """Converts the key prefixes that an access token allows into sorted prefixes of cache keys. Adds the escaped form
    of each prefix for every database, except for the empty prefix, which already covers all keys."""
    in_databases = [escaped(number, each.encode()) for each in prefixes if each for number in range(DATABASES)]
    return tuple(sorted([*prefixes, *in_databases]))


def is_escaped(name: str, bytes_max: int) -> bool:
    """Returns whether `name` is the escaped name of a Redis key that has at most `bytes_max` bytes."""
    if len(name) > len(f"{ESCAPE}15:") + 3 * bytes_max or not _ESCAPED.fullmatch(name):
        return False
    database, key = key_in(name)
    return len(key) <= bytes_max and name_in(database, key) == name
