"""Validates the names of locks, queues, cache keys and owners.

Names are compared byte by byte. "job" and "job " look the same but are different locks, so two jobs could run at
once. `check_spelling` therefore rejects leading and trailing spaces in a request that may create a lock or a queue.
Cache keys may have such spaces, because applications build them from arbitrary data.

Some fields have an alias (`key` or `name`, `client_id` or `owner`). Every operation accepts both.
"""

import re
import unicodedata
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from .api_error import bad_request
from .telemetry.logs import SparseLog, get_logger

#: Default maximum length of a name, in UTF-8 bytes.
NAME_BYTES_MAX = 256

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
#: Prefix of dogpile.cache's locks. Their names contain function arguments, so they may end with a space.
_DOGPILE_PREFIX = "dogpile:"

_HIDDEN = r"\u0000-\u001f\u007f-\u009f\ufeff"
#: These types only document the naming rules in the JSON schema. The functions below enforce the rules.
Name = Annotated[str, Meta(extra_json_schema={"minLength": 1, "pattern": rf"^[^{_HIDDEN}]*$"})]
NewName = Annotated[
    str, Meta(extra_json_schema={"minLength": 1, "pattern": rf"^[^\s{_HIDDEN}]([^{_HIDDEN}]*[^\s{_HIDDEN}])?$"})
]

#: Maps a field to its alias. If a struct has both, a request must set exactly one of them.
ALIASES = {"key": "name", "client_id": "owner", "val": "value"}

Mode = Literal["X", "S", "exclusive", "shared"]
_EXCLUSIVE_MODES = frozenset({"X", "exclusive"})

log = SparseLog(get_logger("common.names"))


def check_name(value: str, field: str, bytes_max: int = NAME_BYTES_MAX, *, is_new: bool = True) -> str:
    """Returns `value` if it is a valid name: 1 to `bytes_max` bytes, without control characters.

    Args:
        is_new: True if the request may create the name. Only then is the byte order mark (U+FEFF) rejected. Releases
            of log version 0 allowed this character, and the names that they created must remain usable.

    Raises:
        ApiError: 400, with a message that names `field`.
    """
    if not value:
        raise bad_request(f"The field `{field}` is empty; give 1 to {bytes_max} bytes of text.")
    size = len(value) if value.isascii() else len(value.encode())
    if size > bytes_max:
        raise bad_request(f"The field `{field}` has {size} bytes as UTF-8; at most {bytes_max} are allowed.")
    if not value.isprintable():
        if _CONTROL.search(value):
            raise bad_request(f"The field `{field}` contains a control character; remove it.")
        if is_new and "\ufeff" in value:
            # Text read from a file can start with this invisible character, and "\ufeffjob" is not the lock "job".
            raise bad_request(f"The field `{field}` contains an invisible byte order mark (U+FEFF); remove it.")
    return value


def check_spelling(name: str, field: str) -> None:
    """Checks the name of a new lock or queue. Warns if it has invisible characters or is not in Unicode NFC.

    Raises a 400 `ApiError` if the name starts or ends with whitespace, unless it starts with `dogpile:`.
    """
    if name != name.strip() and not name.startswith(_DOGPILE_PREFIX):
        raise bad_request(f"The field `{field}` begins or ends with a space; remove it.")
    if not name.isascii() and not (name.isprintable() and unicodedata.is_normalized("NFC", name)):
        # Only warn: the name is harmless if all clients spell it the same way.
        log.warning("name looks like another one; use NFC and no invisible characters", name=ascii(name))


def is_exclusive(mode: Mode) -> bool:
    return mode in _EXCLUSIVE_MODES


def has_alias(kind: type[Struct], word: str) -> bool:
    """Returns whether the struct has both the field `word` and its alias."""
    fields = kind.__struct_fields__
    return word in ALIASES and word in fields and ALIASES[word] in fields


def name_of(body: Any, word: str, bytes_max: int, *, is_new: bool) -> str:
    """Returns the name in the field `word` of `body`, or in its alias. See `check_name` for `is_new`.

    Raises:
        ApiError: 400 if neither or both fields are set, or if the name is invalid.
    """
    alias = ALIASES[word]
    short_value, long_value = getattr(body, word), getattr(body, alias)
    if short_value is None:
        if long_value is None:
            raise bad_request(f"The field `{word}` is missing; add it, or `{alias}`, which means the same.")
        return check_name(long_value, alias, bytes_max, is_new=is_new)
    if long_value is not None:
        raise bad_request(f"The fields `{word}` and `{alias}` mean the same; give one of them.")
    return check_name(short_value, word, bytes_max, is_new=is_new)
