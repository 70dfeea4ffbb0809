"""Defines the cursors of `/cache/elements`. A cursor names one element of a collection, and is valid on every node.

A cursor contains the element's key, so other elements can be added and removed without moving it. A long key is cut
to keep the cursor short, and the rank then selects among the keys with that prefix. List elements have no keys, so
their rank is their index.
"""

import re
from typing import NamedTuple

from mufakat_server.common.api_error import bad_request

from .replicated.collection import Collection
from .replicated.layouts import LIST

PREFIX_BYTES_MAX = 256
PATTERN = rf"^[a-z]{{1,6}}\.([0-9a-f]{{2}}){{0,{PREFIX_BYTES_MAX}}}\.-?[0-9]{{1,10}}\.[0-9]{{1,10}}\.[0-9]{{1,10}}$"


class Cursor(NamedTuple):
    kind: str
    prefix: bytes
    #: A negative rank counts from the end of a list.
    rank: int
    #: The place at which a cut element continues: the index of one of its strings, and a byte of that string.
    string: int = 0
    offset: int = 0

    def __str__(self) -> str:
        return f"{self.kind}.{self.prefix.hex()}.{self.rank}.{self.string}.{self.offset}"

    def has_element_of(self, other: Cursor) -> bool:
        return (self.kind, self.prefix, self.rank) == (other.kind, other.prefix, other.rank)


def check_cursor(text: str | None) -> None:
    if text is not None and not re.match(PATTERN, text):
        raise bad_request("The `cursor` is invalid. Copy it from an earlier response, or omit it for the first page.")


def parse_cursor(text: str) -> Cursor:
    """The text must match `PATTERN`."""
    kind, prefix, *numbers = text.split(".")
    return Cursor(kind, bytes.fromhex(prefix), *map(int, numbers))


def cursor_at(collection: Collection, position: int, key: bytes, *, reverse: bool) -> Cursor:
    if collection.kind == LIST:
        return Cursor(LIST, b"", position - collection.count if reverse else position)
    prefix = key[:PREFIX_BYTES_MAX]
    return Cursor(collection.kind, prefix, 0 if prefix == key else position - collection.find(prefix)[0])


def position_of(collection: Collection, cursor: Cursor, *, reverse: bool) -> int:
    """Returns the position of the cursor's element, or of its successor in reading order if it was removed. The
    position may lie outside the collection."""
    if collection.kind == LIST:
        return cursor.rank + collection.count if cursor.rank < 0 else cursor.rank
    stop = _stop_of(collection, cursor.prefix)
    return min(collection.find(cursor.prefix)[0] + cursor.rank, stop - 1 if reverse else stop)


def _stop_of(collection: Collection, prefix: bytes) -> int:
    """Returns the position after all keys whose cursor has this prefix."""
    if len(prefix) < PREFIX_BYTES_MAX:
        return collection.find(prefix + b"\0")[0]
    stem = prefix.rstrip(b"\xff")
    return collection.find(stem[:-1] + bytes([stem[-1] + 1]))[0] if stem else collection.count
