"""What may be the name of a lock, a queue, a key or an owner.

Names are compared byte by byte, so two that look alike are two locks, and two jobs run at once. A name that nobody
means is refused for a new lock or queue; what some mean is told of in the log. Keys of the cache are made of data, so
they may end as they like. What is there already can always be named.

Some fields have a short and a long name (`key` or `name`, `client_id` or `owner`). Every operation accepts both.
"""

import re
import unicodedata
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.logs import SparseLog, get_logger

#: Longest name in bytes of UTF-8, unless the caller says another length.
NAME_BYTES_MAX = 256

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
#: The library makes locks for dogpile.cache of a function's arguments, which may end in a space.
_MADE_OF_DATA = "dogpile:"

_UNSEEN = r"\u0000-\u001f\u007f-\u009f\ufeff"
#: The types of fields that `check_name` checks, and `check_spelling`: they only say so, to whoever reads a schema.
Name = Annotated[str, Meta(extra_json_schema={"minLength": 1, "pattern": rf"^[^{_UNSEEN}]*$"})]
NewName = Annotated[
    str, Meta(extra_json_schema={"minLength": 1, "pattern": rf"^[^\s{_UNSEEN}]([^{_UNSEEN}]*[^\s{_UNSEEN}])?$"})
]

#: Short word -> long word. A struct that has both has one field in truth, and exactly one of them has to be given.
ALIASES = {"key": "name", "client_id": "owner", "val": "value"}

Mode = Literal["X", "S", "exclusive", "shared"]
_EXCLUSIVE_MODES = frozenset({"X", "exclusive"})

log = SparseLog(get_logger("common.names"))


def check_name(value: str, field: str, bytes_max: int = NAME_BYTES_MAX, *, is_new: bool = True) -> str:
    """`value`, if it may name a lock, a queue, a key or an owner: 1 to `bytes_max` bytes, nothing invisible.

    Args:
        is_new: something of that name may begin now. What `fc3f489` began may hold U+FEFF, and can still be named.

    Raises:
        ApiError: 400 naming `field`.
    """
    if not value:
        raise bad_request(f"The field `{field}` is empty; give 1 to {bytes_max} bytes of text.")
    size = len(value) if value.isascii() else len(value.encode())
    if size > bytes_max:
        raise bad_request(f"The field `{field}` has {size} bytes as UTF-8; at most {bytes_max} are allowed.")
    if not value.isprintable():
        if _CONTROL.search(value):
            raise bad_request(f"The field `{field}` holds a control character; leave it out.")
        if is_new and "\ufeff" in value:
            # A client whose file was saved with one would lock another lock than its neighbour, under the same
            # visible name.
            raise bad_request(f"The field `{field}` holds a byte order mark (U+FEFF), unseen; leave it out.")
    return value


def check_spelling(name: str, field: str) -> None:
    """Refuse a name that nobody means for a new lock or queue. Raises: ApiError 400 naming `field`."""
    if name != name.strip() and not name.startswith(_MADE_OF_DATA):
        raise bad_request(f"The field `{field}` begins or ends with a space; leave it out.")
    if not name.isascii() and not (name.isprintable() and unicodedata.is_normalized("NFC", name)):
        # Where all programs write it so, it does no harm.
        log.warning("name looks like another one; write it in NFC, without what cannot be seen", name=ascii(name))


def is_exclusive(mode: Mode) -> bool:
    return mode in _EXCLUSIVE_MODES


def are_one(kind: type[Struct], word: str) -> bool:
    """Whether `word` and its alias are the same field of `kind`."""
    fields = kind.__struct_fields__
    return word in ALIASES and word in fields and ALIASES[word] in fields


def name_of(body: Any, word: str, bytes_max: int, *, is_new: bool) -> str:
    """The name that stands under `word` or its alias in `body`; `is_new` as in `check_name`.

    Raises:
        ApiError: 400, neither or both are there, or it cannot be a name.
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
