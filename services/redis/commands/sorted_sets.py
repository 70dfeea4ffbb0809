"""Implements the Redis commands on single members of a sorted set, and the commands that pop members."""

from collections.abc import Iterable, Mapping, Sequence
from math import isnan
from typing import Any

from mufakat_server.services.cache.layouts import (
    BY_MEMBER,
    BY_SCORE,
    SCORE_BYTES,
    SORTED_SET,
    hashed,
    score_bytes,
    score_of,
)
from mufakat_server.services.redis.blocking import blocks, pops
from mufakat_server.services.redis.containers import Container, pop_first, replace, sample
from mufakat_server.services.redis.errors import syntax_error
from mufakat_server.services.redis.numbers import double, draw_count, multi_pop_options, pop_count
from mufakat_server.services.redis.replies import NO_ARRAY, Pairs, RedisError, double_text
from mufakat_server.services.redis.session import ZADD_FLAGS
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import NO_KEYS, Arguments, data

#: One command may process only a limited number of elements. A member with its score counts as this many.
SCORED_WEIGHT = 5
#: If a command removes more than this many members, and over half of the set, the set is rebuilt from the rest.
REBUILT_MIN = 1000

_MEMBER_AT = len(BY_SCORE) + SCORE_BYTES
_ENDS = (b"MIN", b"MAX")

#: A member and its score.
Scored = tuple[bytes, float]


class SortedSet(Container):
    """Stores each member twice in one list. The first half is sorted by the member's hash, the second by score."""

    __slots__ = ()

    def __init__(self, staged: StagedChanges, key: bytes) -> None:
        super().__init__(staged, key, SORTED_SET)

    @property
    def size(self) -> int:
        return self.count // 2

    def scores(self, members: Sequence[bytes]) -> list[float | None]:
        found = self.find_all([BY_MEMBER + hashed(member) for member in members], 0, self.size)
        return [None if value is None else score_of(value) for _, value in found]

    def rank_of(self, score: float, member: bytes = b"") -> int:
        """Returns the number of members that sort before this score and member."""
        return self.rank(BY_SCORE + score_bytes(score) + member) - self.size

    def members(self, start: int, stop: int) -> list[bytes]:
        return [key[_MEMBER_AT:] for key in self.read(self.size + start, self.size + stop)[0]]

    def scored(self, start: int, stop: int) -> list[Scored]:
        return _scored(self.read(self.size + start, self.size + stop, SCORED_WEIGHT)[0])

    def change(self, before: Iterable[Scored], after: Iterable[Scored]) -> None:
        """Removes the members in `before` and adds those in `after`. `before` must have the current scores."""
        changes, size = {**dict.fromkeys(_elements(before)), **_elements(after)}, self.size
        self.update({key: value for key, value in changes.items() if key >= BY_SCORE}, size, self.count)
        self.update({key: value for key, value in changes.items() if key < BY_SCORE}, 0, size)

    def remove_range(self, start: int, stop: int) -> int:
        """Removes the members with these ranks, and returns their number."""
        count = max(0, stop - start)
        if count > REBUILT_MIN and 2 * count > self.size:
            kept = _elements([*self.scored(0, start), *self.scored(stop, self.size)])
            keys = sorted(kept)
            self.splice(0, self.count, keys, [kept[key] for key in keys])
        elif count:
            self.change(self.scored(start, stop), ())
        self.staged.consumes |= count > 0
        return count

    def pop(self, is_lowest: bool, count: int) -> list[Scored]:
        popped = self.scored(0, count) if is_lowest else self.scored(max(0, self.size - count), self.size)[::-1]
        self.change(popped, ())
        self.staged.consumes = True
        return popped


def _scored(keys: list[bytes]) -> list[Scored]:
    return [(key[_MEMBER_AT:], score_of(key[len(BY_SCORE) : _MEMBER_AT])) for key in keys]


def _elements(members: Iterable[Scored]) -> dict[bytes, bytes]:
    elements = {}
    for member, score in members:
        encoded = elements[BY_MEMBER + hashed(member)] = score_bytes(score)
        elements[BY_SCORE + encoded + member] = b""
    return elements


def store_scored(staged: StagedChanges, key: bytes, members: Mapping[bytes, float]) -> int:
    """Replaces the value of a key with a sorted set, and returns its size."""
    staged.spend_elements(SCORED_WEIGHT * len(members))
    elements = _elements(members.items())
    keys = sorted(elements)
    replace(staged, key, SORTED_SET, keys, [elements[each] for each in keys])
    return len(members)


def _zadd_options(arguments: Arguments) -> tuple[set[bytes], list[Scored]]:
    first = 2
    while first < len(arguments) and arguments[first].upper() in ZADD_FLAGS:
        first += 1
    flags, rest = {word.upper() for word in arguments[2:first]}, arguments[first:]
    if not rest or len(rest) % 2:
        raise syntax_error()
    if {b"NX", b"XX"} <= flags:
        raise RedisError("ERR XX and NX options at the same time are not compatible")
    if len(flags & {b"NX", b"GT", b"LT"}) > 1:
        raise RedisError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in flags and len(rest) > 2:
        raise RedisError("ERR INCR option supports a single increment-element pair")
    return flags, list(zip(rest[1::2], map(double, rest[::2]), strict=True))


@data("zadd", -4, writes=True, item_words=2)
def zadd(staged: StagedChanges, arguments: Arguments) -> Any:
    flags, given = _zadd_options(arguments)
    staged.spend_elements(SCORED_WEIGHT * len(given))
    return _add(staged, arguments[1], flags, given)


@data("zincrby", 4, writes=True)
def zincrby(staged: StagedChanges, arguments: Arguments) -> Any:
    return _add(staged, arguments[1], {b"INCR"}, [(arguments[3], double(arguments[2]))])


def _add(staged: StagedChanges, key: bytes, flags: set[bytes], given: list[Scored]) -> Any:
    found, members = SortedSet(staged, key), [member for member, _ in given]
    before = dict(zip(members, found.scores(members), strict=True))
    after: dict[bytes, float] = {}
    counted, result = 0, None
    for member, score in given:
        old = after.get(member, before[member])
        if (b"XX" if old is None else b"NX") in flags:
            continue
        if old is not None:
            score += old if b"INCR" in flags else 0
            if isnan(score):
                raise RedisError("ERR resulting score is not a number (NaN)")
            if (b"GT" in flags and score <= old) or (b"LT" in flags and score >= old):
                continue
        result = score
        if score != old:
            counted += old is None or b"CH" in flags
            after[member] = score
    found.change([(member, old) for member in after if (old := before[member]) is not None], after.items())
    return result if b"INCR" in flags else counted


@data("zrem", -3, writes=True, item_words=1)
def zrem(staged: StagedChanges, arguments: Arguments) -> Any:
    found, members = SortedSet(staged, arguments[1]), list(dict.fromkeys(arguments[2:]))
    pairs = zip(members, found.scores(members), strict=True)
    removed = [(member, score) for member, score in pairs if score is not None]
    found.change(removed, ())
    staged.consumes |= bool(removed)
    return len(removed)


@data("zcard", 2)
def zcard(staged: StagedChanges, arguments: Arguments) -> Any:
    return SortedSet(staged, arguments[1]).size


@data("zmscore", -3)
def zmscore(staged: StagedChanges, arguments: Arguments) -> Any:
    return SortedSet(staged, arguments[1]).scores(arguments[2:])


@data("zscore", 3)
def zscore(staged: StagedChanges, arguments: Arguments) -> Any:
    return zmscore(staged, arguments)[0]


@data("zrank", 3)
@data("zrevrank", 3)
def zrank(staged: StagedChanges, arguments: Arguments) -> Any:
    found = SortedSet(staged, arguments[1])
    (score,) = found.scores(arguments[2:])
    if score is None:
        return None
    rank = found.rank_of(score, arguments[2])
    return rank if arguments[0].upper() == b"ZRANK" else found.size - 1 - rank


@data("zpopmin", -2, writes=True)
@data("zpopmax", -2, writes=True)
def zpop(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 3:
        raise syntax_error()
    count = pop_count(arguments)
    found = SortedSet(staged, arguments[1])
    popped = found.pop(arguments[0].upper() == b"ZPOPMIN", count) if found.size else []
    return Pairs(popped) if len(arguments) == 3 else [each for pair in popped for each in pair]


@blocks(pops(SORTED_SET, lambda arguments: (arguments[1:-1], arguments[-1])), "bzpopmin", "bzpopmax")
@data("bzpopmin", -3, (1, -2, 1), writes=True)
@data("bzpopmax", -3, (1, -2, 1), writes=True)
def bzpop(staged: StagedChanges, arguments: Arguments) -> Any:
    found = pop_first(SortedSet, staged, arguments[1:-1], arguments[0].upper() == b"BZPOPMIN", 1)
    return found if found is NO_ARRAY else [found[0], *found[1][0]]


@blocks(pops(SORTED_SET, lambda arguments: (multi_pop_options(arguments[2:], _ENDS)[0], arguments[1])), "bzmpop")
@data("zmpop", -4, NO_KEYS, writes=True)
@data("bzmpop", -5, NO_KEYS, writes=True)
def zmpop(staged: StagedChanges, arguments: Arguments) -> Any:
    words = arguments[1 if arguments[0].upper() == b"ZMPOP" else 2 :]
    return pop_first(SortedSet, staged, *multi_pop_options(words, _ENDS))


@data("zrandmember", -2)
def zrandmember(staged: StagedChanges, arguments: Arguments) -> Any:
    count = draw_count(arguments[2:], b"WITHSCORES")
    found = SortedSet(staged, arguments[1])
    chosen = _scored(sample(found, found.size, found.count, count)[0])
    if len(arguments) == 2:
        return chosen[0][0] if chosen else None
    return [member for member, _ in chosen] if len(arguments) == 3 else Pairs(chosen)


@data("zscan", -3)
def zscan(staged: StagedChanges, arguments: Arguments) -> Any:
    found = SortedSet(staged, arguments[1])
    cursor, pairs = found.scan(arguments, BY_MEMBER, found.size)
    # Sort by score, because Redis returns a small sorted set in that order.
    pairs.sort(key=lambda pair: pair[::-1])
    return [cursor, [each for member, score in pairs for each in (member, double_text(score_of(score)))]]
