"""Implements Redis's `SORT`."""

from dataclasses import dataclass, field
from typing import Any

from mufakat_server.services.cache.replicated.layouts import LIST, SET, SORTED_SET, type_of

from ..datatypes.containers import ELEMENT_BYTES, FIND_STEPS, Container, replace
from ..resp.errors import syntax_error
from ..resp.numbers import check_option_count, double, integer
from ..staging.changes import StagedChanges
from ..staging.pacing import ordered, paced, paced_strings
from ..table import Arguments, data
from .hashes import Hash
from .sets import members_of
from .sorted_sets import SortedSet


@dataclass(slots=True)
class _Options:
    by: bytes | None = None
    gets: list[bytes] = field(default_factory=list)
    store: bytes | None = None
    offset: int = 0
    limit: int = -1
    is_descending: bool = False
    is_alpha: bool = False


def _options(arguments: Arguments) -> _Options:
    check_option_count(len(arguments))
    given, at = _Options(), 2
    while at < len(arguments):
        word, following = arguments[at].upper(), arguments[at + 1 : at + 3]
        if word in (b"ASC", b"DESC"):
            given.is_descending = word == b"DESC"
        elif word == b"ALPHA":
            given.is_alpha = True
        elif word == b"LIMIT" and len(following) == 2:
            given.offset, given.limit = max(0, integer(following[0])), integer(following[1])
        elif word == b"BY" and following:
            given.by = following[0]
        elif word == b"GET" and following:
            given.gets.append(following[0])
        elif word == b"STORE" and following and arguments[0].upper() == b"SORT":
            given.store = following[0]
        else:
            raise syntax_error()
        at += 3 if word == b"LIMIT" else 2 if word in (b"BY", b"GET", b"STORE") else 1
    return given


def _look_up(staged: StagedChanges, pattern: bytes, element: bytes) -> bytes | None:
    """Returns the value for a `BY` or `GET` pattern. For element 7, `user:*->name` reads field `name` of `user:7`."""
    staged.spend(FIND_STEPS)
    if pattern == b"#":
        staged.spend_bytes(len(element))
        return element
    before, star, after = pattern.partition(b"*")
    if not star:
        return None
    suffix, _, name = after.partition(b"->")
    key = before + element + (suffix if name else after)
    stored = staged.stored(key)
    if stored is None or type_of(stored) != ("hash" if name else "string"):
        return None
    if not name:
        return staged.get(key)
    value = Hash(staged, key).get(name)
    staged.spend_bytes(len(value or b""))
    return value


def _elements(staged: StagedChanges, key: bytes) -> tuple[str, list[bytes]]:
    stored = staged.stored(key)
    kind = LIST if stored is None else type_of(stored)
    if kind == SORTED_SET:
        found = SortedSet(staged, key)
        return kind, found.members(0, found.size)
    container = Container(staged, key, SET if kind == SET else LIST)
    keys, values = container.read(0, container.count)
    return kind, members_of(staged, keys) if kind == SET else values


@data("sort", -2, writes=True)
@data("sort_ro", -2)
def sort(staged: StagedChanges, arguments: Arguments) -> Any:
    given = _options(arguments)
    kind, elements = _elements(staged, arguments[1])

    def weight(element: bytes) -> tuple[Any, ...]:
        value = element if given.by is None else _look_up(staged, given.by, element)
        if given.is_alpha:
            return value is not None, value, element
        return double(value or b"0", "One or more scores can't be converted into double"), element

    if given.by is None or b"*" in given.by:
        rows = ordered(staged, [*map(weight, paced_strings(staged, elements))])
        elements = [row[-1] for row in paced(staged, rows)]
    elif kind == SET:
        elements = ordered(staged, elements)
    if given.is_descending:
        elements.reverse()
    chosen = elements[given.offset : None if given.limit < 0 else given.offset + given.limit]
    staged.spend_bytes(ELEMENT_BYTES * len(chosen) * len(given.gets))
    result = [_look_up(staged, get, element) for element in chosen for get in given.gets] if given.gets else chosen
    if given.store is None:
        return result
    replace(staged, given.store, LIST, [b""] * len(result), [each or b"" for each in paced(staged, result)])
    return len(result)
