"""Implements the Redis list commands."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from mufakat_server.services.cache.replicated.layouts import LIST

from ..blocking import blocks, pops
from ..datatypes.containers import Container, accept, count_elements, pop_first, span
from ..resp.errors import wrong_arguments
from ..resp.numbers import at_least, choice, integer, multi_pop_options, options, pop_count, signed_count
from ..resp.replies import NO_ARRAY, OK, RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import ITEM_STEPS
from ..table import NO_KEYS, TWO_KEYS, Arguments, data

_SIDES = (b"LEFT", b"RIGHT")


class List(Container):
    __slots__ = ()
    KIND = LIST

    def insert(self, position: int, elements: list[bytes]) -> None:
        self.splice(position, position, [b""] * len(elements), elements)

    def peek(self, is_left: bool, count: int) -> list[bytes]:
        """Returns up to `count` elements from one end, the outermost first."""
        return self.read(0, count)[1] if is_left else self.read(max(0, self.count - count), self.count)[1][::-1]

    def pop(self, is_left: bool, count: int) -> list[bytes]:
        elements = self.peek(is_left, count)
        self.drop(is_left, len(elements))
        return elements

    def drop(self, is_left: bool, count: int) -> None:
        start = 0 if is_left else self.count - count
        self.cut(start, start + count)

    def positions(self, element: bytes, *, reverse: bool = False, examined: int = 0) -> Iterator[int]:
        """Yields the positions of an element. A nonzero `examined` limits how many elements are compared."""
        size = min(examined, self.count) if examined else self.count
        start = offset = self.count - size if reverse else 0
        offset += size if reverse else 0
        for _, values in self.pages(start, start + size, reverse=reverse):
            first = offset - len(values) if reverse else offset
            offset = first if reverse else first + len(values)
            if element in values:
                self.staged.spend(ITEM_STEPS * len(values))
                found = [first + index for index, value in enumerate(values) if value == element]
                yield from reversed(found) if reverse else found


@data("lpush", -3, writes=True)
@data("rpush", -3, writes=True)
@data("lpushx", -3, writes=True)
@data("rpushx", -3, writes=True)
def push(staged: StagedChanges, arguments: Arguments) -> Any:
    name, found = arguments[0].upper(), List(staged, arguments[1])
    if not found.count and name.endswith(b"X"):
        return 0
    accept(staged, arguments[2:])
    if name.startswith(b"L"):
        found.insert(0, arguments[:1:-1])
    else:
        found.insert(found.count, arguments[2:])
    return found.count


@data("lpop", -2, writes=True)
@data("rpop", -2, writes=True)
def pop(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 3:
        raise wrong_arguments(arguments[0])
    has_count, count = len(arguments) == 3, pop_count(arguments)
    found = List(staged, arguments[1])
    if not found.count:
        return NO_ARRAY if has_count else None
    elements = found.pop(arguments[0].upper() == b"LPOP", count)
    return elements if has_count else elements[0]


@blocks(pops(LIST, lambda arguments: (arguments[1:-1], arguments[-1])), "blpop", "brpop")
@data("blpop", -3, (1, -2, 1), writes=True)
@data("brpop", -3, (1, -2, 1), writes=True)
def blpop(staged: StagedChanges, arguments: Arguments) -> Any:
    found = pop_first(List, staged, arguments[1:-1], arguments[0].upper() == b"BLPOP", 1)
    return found if found is NO_ARRAY else [found[0], *found[1]]


@blocks(pops(LIST, lambda arguments: (multi_pop_options(arguments[2:], _SIDES)[0], arguments[1])), "blmpop")
@data("lmpop", -4, NO_KEYS, writes=True)
@data("blmpop", -5, NO_KEYS, writes=True)
def lmpop(staged: StagedChanges, arguments: Arguments) -> Any:
    words = arguments[1 if arguments[0].upper() == b"LMPOP" else 2 :]
    return pop_first(List, staged, *multi_pop_options(words, _SIDES))


def _sides(arguments: Arguments) -> tuple[bool, bool]:
    """Returns `(pop from the left, push to the left)` for `LMOVE` or `RPOPLPUSH`."""
    if len(arguments) < 5:
        return False, True
    return choice(arguments[3], _SIDES), choice(arguments[4], _SIDES)


def _source(arguments: Arguments) -> tuple[Arguments, bytes]:
    _sides(arguments)
    return arguments[1:2], arguments[-1]


@blocks(pops(LIST, _source), "blmove", "brpoplpush")
@data("lmove", 5, TWO_KEYS, writes=True)
@data("blmove", 6, TWO_KEYS, writes=True)
@data("rpoplpush", 3, TWO_KEYS, writes=True)
@data("brpoplpush", 4, TWO_KEYS, writes=True)
def lmove(staged: StagedChanges, arguments: Arguments) -> Any:
    from_left, to_left = _sides(arguments)
    source = List(staged, arguments[1])
    if not source.count:
        return None
    target = source if arguments[1] == arguments[2] else List(staged, arguments[2])
    (element,) = source.peek(from_left, 1)
    # Push before popping. If source and target are the same list, popping first could empty it and lose its TTL.
    target.insert(0 if to_left else target.count, [element])
    source.drop(from_left, 1)
    return element


@data("llen", 2)
def llen(staged: StagedChanges, arguments: Arguments) -> Any:
    return List(staged, arguments[1]).count


@data("lrange", 4)
def lrange(staged: StagedChanges, arguments: Arguments) -> Any:
    first, last, found = integer(arguments[2]), integer(arguments[3]), List(staged, arguments[1])
    return found.read(*span(first, last, found.count))[1]


def _position(found: List, index: bytes) -> int | None:
    number = integer(index)
    return number % found.count if -found.count <= number < found.count else None


@data("lindex", 3)
def lindex(staged: StagedChanges, arguments: Arguments) -> Any:
    found = List(staged, arguments[1])
    position = _position(found, arguments[2]) if found.count else None
    return None if position is None else found.read(position, position + 1)[1][0]


@data("lset", 4, writes=True)
def lset(staged: StagedChanges, arguments: Arguments) -> Any:
    found = List(staged, arguments[1])
    if not found.count:
        raise RedisError("ERR no such key")
    position = _position(found, arguments[2])
    if position is None:
        raise RedisError("ERR index out of range")
    accept(staged, arguments[3:])
    found.splice(position, position + 1, [b""], [arguments[3]])
    return OK


@data("ltrim", 4, writes=True)
def ltrim(staged: StagedChanges, arguments: Arguments) -> Any:
    first, last, found = integer(arguments[2]), integer(arguments[3]), List(staged, arguments[1])
    start, stop = span(first, last, found.count)
    found.cut(stop, found.count)
    found.cut(0, start)
    return OK


@data("linsert", 5, writes=True)
def linsert(staged: StagedChanges, arguments: Arguments) -> Any:
    is_after, found = choice(arguments[2], (b"AFTER", b"BEFORE")), List(staged, arguments[1])
    if not found.count:
        return 0
    position = next(found.positions(arguments[3]), None)
    if position is None:
        return -1
    accept(staged, arguments[4:])
    found.insert(position + is_after, [arguments[4]])
    return found.count


@data("lrem", 4, writes=True)
def lrem(staged: StagedChanges, arguments: Arguments) -> Any:
    count, found = integer(arguments[2]), List(staged, arguments[1])
    positions = found.positions(arguments[3], reverse=count < 0)
    if abs(count) == 1:
        # Job queues remove each finished job in this way.
        if (position := next(positions, None)) is not None:
            found.cut(position, position + 1)
        return int(position is not None)
    positions = islice(positions, min(abs(count), found.count) or None)
    return found.cut_all(reversed([*positions]) if count < 0 else positions)


@data("lpos", -3)
def lpos(staged: StagedChanges, arguments: Arguments) -> Any:
    given = options(arguments[3:], valued="RANK COUNT MAXLEN")
    rank = signed_count(given.get("RANK", b"1"))
    if not rank:
        raise RedisError(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to "
            "start from the end of the list"
        )
    count = at_least(0, given.get("COUNT", b"1"), "COUNT can't be negative")
    examined = at_least(0, given.get("MAXLEN", b"0"), "MAXLEN can't be negative")
    found = List(staged, arguments[1])
    skipped = min(abs(rank) - 1, found.count)
    matches = found.positions(arguments[2], reverse=rank < 0, examined=examined)
    positions = list(islice(matches, skipped, skipped + min(count, found.count) if count else None))
    count_elements(staged, len(positions))
    return positions if "COUNT" in given else next(iter(positions), None)
