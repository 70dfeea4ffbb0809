"""Builds the pages of `/cache/elements`. The cost of a page is logarithmic in the length of the collection."""

from collections.abc import Iterator, Sequence
from typing import Any

from .answers import Element, Elements
from .bodies import ElementsQuery
from .element_cursors import Cursor, cursor_at, parse_cursor, position_of
from .replicated import layouts
from .replicated.collection import Collection

#: Maximum size of the strings of one page, before JSON encoding. Each requested element gets an equal share.
PAGE_BYTES_MAX = 256 << 10
#: Each string counts this many extra bytes. This limits the work for a stream entry with many tiny fields.
STRING_OVERHEAD_BYTES = 32
#: Maximum stored size of the stream entries of one page, because an entry is decoded as a whole even if it is cut.
#: A larger entry gets its own page.
DECODED_BYTES_MAX = 1 << 20
_CHARACTER_BYTES_MAX = 4


def elements_of(collection: Collection, version: int, query: ElementsQuery) -> Elements:
    collection = layouts.with_sorted_keys(layouts.without_expiries(collection))
    positions = range(*layouts.span_of(collection))
    order = positions[::-1] if query.reverse else positions
    asked = None if query.cursor is None else parse_cursor(query.cursor)
    skipped = query.skip
    if asked is not None and asked.kind == collection.kind:
        skipped += max(0, (position_of(collection, asked, reverse=query.reverse) - order.start) * order.step)
    before, remaining = order[:skipped], order[skipped:]

    elements = []
    for position, key, value in _read(collection, remaining[: query.limit]):
        cursor = cursor_at(collection, position, key, reverse=query.reverse)
        if asked is not None and asked.has_element_of(cursor):
            cursor = asked
        elements.append(_element(cursor, position - positions.start, key, value, PAGE_BYTES_MAX // query.limit))

    def last_cursor(among: range) -> str | None:
        if not among:
            return None
        *_, (position, key, _) = _read(collection, among)
        return str(cursor_at(collection, position, key, reverse=query.reverse))

    return Elements(
        type=collection.kind,
        version=version,
        length=len(positions),
        elements=elements,
        previous=last_cursor(before[::-1][: query.limit]),
        next=last_cursor(remaining[len(elements) :][:1]),
    )


def _read(collection: Collection, positions: range) -> Iterator[tuple[int, bytes, bytes]]:
    """Yields `(position, key, value)` for those of the consecutive positions that fit on one page."""
    step, decoded_bytes = positions.step, 0
    ascending = positions[::step]
    keys, values = collection.read(ascending.start, ascending.stop)
    for position, key, value in zip(positions, keys[::step], values[::step], strict=True):
        decoded_bytes += len(value) if collection.kind == layouts.STREAM else 0
        if decoded_bytes > DECODED_BYTES_MAX and position != positions.start:
            return
        yield position, key, value


def _element(cursor: Cursor, index: int, key: bytes, value: bytes, bytes_max: int) -> Element:
    strings, rest = _cut(_strings(cursor.kind, key, value), cursor, bytes_max)
    element = Element(index=index, cursor=str(cursor), strings=strings, first_string=cursor.string, rest=rest)
    if cursor.kind == layouts.SORTED_SET:
        element.score = layouts.shown_score(key)
    elif cursor.kind == layouts.STREAM:
        element.id = layouts.shown_id(key)
    return element


def _strings(kind: str, key: bytes, value: bytes) -> Sequence[bytes | memoryview]:
    if kind == layouts.STREAM:
        fields: list[bytes] = layouts.unpack_fields(value)
        return fields
    if kind == layouts.LIST:
        return [value]
    # A view avoids the copy of a huge member.
    member = memoryview(key)[1 + layouts.SCORE_BYTES if kind == layouts.SORTED_SET else layouts.CHECKSUM_BYTES :]
    return [member, value] if kind == layouts.HASH else [member]


def _cut(strings: Sequence[bytes | memoryview], cursor: Cursor, bytes_left: int) -> tuple[list[Any], str | None]:
    """Returns the strings from the cursor on, as JSON values. If they do not all fit, also returns the cursor of the
    rest."""
    shown: list[Any] = []
    start = cursor.offset
    for number in range(cursor.string, len(strings)):
        string = strings[number]
        bytes_left -= STRING_OVERHEAD_BYTES
        if bytes_left < _CHARACTER_BYTES_MAX:
            return shown, str(cursor._replace(string=number, offset=start))
        stop = _character_start(string, start + bytes_left)
        part = bytes(string[start:stop])
        shown.append(layouts.shown_text(part))
        if stop < len(string):
            return shown, str(cursor._replace(string=number, offset=stop))
        start, bytes_left = 0, bytes_left - len(part)
    return shown, None


def _character_start(string: bytes | memoryview, offset: int) -> int:
    """Moves an offset back to the start of its UTF-8 character. A cut inside a character would make text binary."""
    nearby = range(offset, offset - _CHARACTER_BYTES_MAX, -1)
    return next((each for each in nearby if each >= len(string) or string[each] & 0xC0 != 0x80), offset)
