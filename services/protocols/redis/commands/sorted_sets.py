"""Implements the Redis commands on single members of a sorted set, and the commands that pop members."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import isnan
from typing import Any

from mufakat_server.services.cache.replicated.collection import Splice
from mufakat_server.services.cache.replicated.collection_leaves import Found
from mufakat_server.services.cache.replicated.layouts import (
    BY_MEMBER,
    BY_SCORE,
    CHECKSUM_BYTES,
    SCORE_BYTES,
    SORTED_SET,
    hashed,
    score_bytes,
    score_of,
)

from ..blocking import blocks, pops
from ..datatypes.containers import (
    FIND_STEPS,
    READ_PER_FIND,
    SINGLY_MAX,
    Container,
    accept,
    count_elements,
    pop_first,
    sample,
    scan_options,
)
from ..resp.errors import syntax_error, wrong_arguments
from ..resp.numbers import check_option_count, double, draw_count, multi_pop_options, pop_count
from ..resp.replies import NO_ARRAY, Pairs, RedisError, double_text
from ..staging.changes import StagedChanges
from ..staging.pacing import CHUNK_ITEMS, ITEM_STEPS, STEP_BYTES, paced, paced_strings
from ..table import NO_KEYS, Arguments, data

_ZADD_FLAGS = {b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"}
#: Where the member starts in a key of the second half, and in a key of the first half.
_MEMBER_AT, _HASHED_MEMBER_AT = len(BY_SCORE) + SCORE_BYTES, len(BY_MEMBER) + CHECKSUM_BYTES
_ENDS = (b"MIN", b"MAX")

#: A member and its score.
Scored = tuple[bytes, float]


class SortedSet(Container):
    """Stores each member twice in one list. The first half is sorted by the member's hash, the second by score."""

    __slots__ = ()
    KIND = SORTED_SET

    @property
    def size(self) -> int:
        return self.count // 2

    def score(self, member: bytes) -> float | None:
        self.staged.spend(len(member) // STEP_BYTES)
        encoded = self.find(BY_MEMBER + hashed(member))[1]
        return None if encoded is None else score_of(encoded)

    def scores(self, members: Sequence[bytes]) -> list[float | None]:
        found = self.values_of(_keys_of(self.staged, members))
        return [None if value is None else score_of(value) for value in paced(self.staged, found)]

    def rank_of(self, score: float, member: bytes = b"") -> int:
        """Returns the number of members that sort before this score and member."""
        return self.rank(BY_SCORE + score_bytes(score) + member) - self.size

    def members(self, start: int, stop: int) -> list[bytes]:
        keys = self.read(self.size + start, self.size + stop)[0]
        return [key[_MEMBER_AT:] for key in paced_strings(self.staged, keys)]

    def scored(self, start: int, stop: int) -> list[Scored]:
        return _scored(self.staged, self.read(self.size + start, self.size + stop)[0])

    def each_scored(self, start: int, stop: int) -> Iterator[Scored]:
        """Works like `scored`, for members that are not part of the reply."""
        for keys, _ in self.pages(self.size + start, self.size + stop):
            yield from _scored(self.staged, keys)

    def add(self, member: bytes, score: float) -> bool:
        """Sets the score of one member, faster than `change`. Returns whether the member is new."""
        self.staged.spend(3 * FIND_STEPS)
        find, key, new = self.value.find, BY_MEMBER + hashed(member), score_bytes(score)
        position, old = find(key)
        if old == new:
            return False
        new_at = find(by_score := BY_SCORE + new + member)[0]
        splices: list[Splice] = [(new_at, new_at, [by_score], [b""])]
        if old is not None:
            # A lower new score has moved the old element by one position.
            old_at = find(BY_SCORE + old + member)[0] + (new < old)
            splices.append((old_at, old_at + 1, [], []))
        self.apply([*splices, (position, position + (old is not None), [key], [new])])
        return old is None

    def change(self, scores: Mapping[bytes, bytes | None], found: Mapping[bytes, Found]) -> None:
        """Stores an encoded score for each key of the first half; None removes the member. `found` is the result of
        `find_all` for these keys."""
        by_score: dict[bytes, bytes | None] = {}
        for key in paced_strings(self.staged, scores):
            old, new, member = found[key][1], scores[key], key[_HASHED_MEMBER_AT:]
            if old != new:
                if old is not None:
                    by_score[BY_SCORE + old + member] = None
                if new is not None:
                    by_score[BY_SCORE + new + member] = b""
        if len(scores) > CHUNK_ITEMS:
            self.update(by_score)
            self.update(scores)
        elif by_score:
            self.apply(self.splices_for(by_score, self.find_all(by_score)) + self.splices_for(scores, found))

    def remove_range(self, start: int, stop: int) -> int:
        """Removes the members with these ranks, and returns their number."""
        count, size = stop - start, self.size
        if count <= 0:
            return 0
        if count == size:
            self.cut(0, self.count)
            return count
        if count > SINGLY_MAX and size <= READ_PER_FIND * count:
            (first,), (last,) = (self.load(size + rank, size + rank + 1)[0] for rank in (start, stop - 1))
            by_score = (BY_SCORE + score + key[_HASHED_MEMBER_AT:] for key, score in self.elements(0, size))
            self.cut_all(position for position, key in enumerate(by_score) if first <= key <= last)
        else:
            for key, _ in self.elements(size + start, size + stop):
                position = self.rank(BY_MEMBER + hashed(key[_MEMBER_AT:]))
                self.cut(position, position + 1)
        self.cut(size - count + start, size - count + stop)
        return count

    def pop(self, is_lowest: bool, count: int) -> list[Scored]:
        start, stop = (0, min(count, self.size)) if is_lowest else (max(0, self.size - count), self.size)
        popped = self.scored(start, stop)
        self.remove_range(start, stop)
        return popped if is_lowest else popped[::-1]


def _keys_of(staged: StagedChanges, members: Sequence[bytes]) -> list[bytes]:
    """Returns the keys that these members have in the first half."""
    return [BY_MEMBER + hashed(member) for member in paced_strings(staged, members)]


def _scored(staged: StagedChanges, keys: list[bytes]) -> list[Scored]:
    return [(key[_MEMBER_AT:], score_of(key[len(BY_SCORE) : _MEMBER_AT])) for key in paced_strings(staged, keys)]


def store_scored(staged: StagedChanges, key: bytes, members: Iterable[Scored]) -> int:
    """Replaces the value of a key with a sorted set, and returns its size."""
    staged.remove(key)
    found = SortedSet(staged, key)
    scores = {}
    for member, score in members:
        staged.spend(2 * (ITEM_STEPS + len(member) // STEP_BYTES))
        scores[BY_MEMBER + hashed(member)] = score_bytes(score)
    found.change(scores, found.find_all(scores))
    return found.size


def _zadd_options(arguments: Arguments) -> tuple[set[bytes], Arguments]:
    """Returns the flags, and the words `score member score member ...`."""
    first = 2
    while first < len(arguments) and arguments[first].upper() in _ZADD_FLAGS:
        check_option_count(first)
        first += 1
    rest = arguments[first:]
    if not rest or len(rest) % 2:
        raise syntax_error()
    if first == 2:
        return set(), rest
    flags = {word.upper() for word in arguments[2:first]}
    if {b"NX", b"XX"} <= flags:
        raise RedisError("ERR XX and NX options at the same time are not compatible")
    if len(flags & {b"NX", b"GT", b"LT"}) > 1:
        raise RedisError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in flags and len(rest) > 2:
        raise RedisError("ERR INCR option supports a single increment-element pair")
    return flags, rest


@data("zadd", -4, writes=True)
def zadd(staged: StagedChanges, arguments: Arguments) -> Any:
    return _add(staged, arguments[1], *_zadd_options(arguments))


@data("zincrby", 4, writes=True)
def zincrby(staged: StagedChanges, arguments: Arguments) -> Any:
    return _add(staged, arguments[1], {b"INCR"}, arguments[2:])


def _add(staged: StagedChanges, key: bytes, flags: set[bytes], words: Arguments) -> Any:
    members = words[1::2]
    accept(staged, members)
    if len(members) == 1 and not flags:
        score = double(words[0])
        return int(SortedSet(staged, key).add(members[0], score))
    scores = [*map(double, paced_strings(staged, words[::2]))]
    found, keys = SortedSet(staged, key), _keys_of(staged, members)
    before = found.find_all(keys)
    # Encoded scores compare like numbers.
    after: dict[bytes, bytes] = {}
    counted, result = 0, None
    for index, each in enumerate(paced(staged, keys)):
        old, score = after.get(each) or before[each][1], scores[index]
        if (b"XX" if old is None else b"NX") in flags:
            continue
        if old is not None and b"INCR" in flags and isnan(score := score + score_of(old)):
            raise RedisError("ERR resulting score is not a number (NaN)")
        new = score_bytes(score)
        if old is not None and ((b"GT" in flags and new <= old) or (b"LT" in flags and new >= old)):
            continue
        result = score
        if new != old:
            counted += old is None or b"CH" in flags
            after[each] = new
    found.change(after, before)
    return result if b"INCR" in flags else counted


@data("zrem", -3, writes=True)
def zrem(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.spend_elements(len(arguments) - 2)
    found = SortedSet(staged, arguments[1])
    size, before = found.size, found.find_all(_keys_of(staged, arguments[2:]))
    found.change(dict.fromkeys(paced(staged, before)), before)
    return size - found.size


@data("zcard", 2)
def zcard(staged: StagedChanges, arguments: Arguments) -> Any:
    return SortedSet(staged, arguments[1]).size


@data("zmscore", -3)
def zmscore(staged: StagedChanges, arguments: Arguments) -> Any:
    count_elements(staged, len(arguments) - 2)
    return SortedSet(staged, arguments[1]).scores(arguments[2:])


@data("zscore", 3)
def zscore(staged: StagedChanges, arguments: Arguments) -> Any:
    return SortedSet(staged, arguments[1]).score(arguments[2])


@data("zrank", -3)
@data("zrevrank", -3)
def zrank(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 4:
        raise wrong_arguments(arguments[0])
    has_score = len(arguments) == 4
    if has_score and arguments[3].upper() != b"WITHSCORE":
        raise syntax_error()
    found = SortedSet(staged, arguments[1])
    score = found.score(arguments[2])
    if score is None:
        return NO_ARRAY if has_score else None
    rank = found.rank_of(score, arguments[2])
    rank = rank if arguments[0].upper() == b"ZRANK" else found.size - 1 - rank
    return [rank, score] if has_score else rank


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
    chosen = _scored(staged, sample(found, found.size, found.count, count)[0])
    if len(arguments) == 2:
        return chosen[0][0] if chosen else None
    return [member for member, _ in paced(staged, chosen)] if len(arguments) == 3 else Pairs(chosen)


@data("zscan", -3)
def zscan(staged: StagedChanges, arguments: Arguments) -> Any:
    found = SortedSet(staged, arguments[1])
    cursor, pairs = found.scan(scan_options(arguments), BY_MEMBER, found.size)
    # Sort by score, because Redis returns a small sorted set in that order.
    pairs.sort(key=lambda pair: pair[::-1])
    return [cursor, [each for member, score in pairs for each in (member, double_text(score_of(score)))]]
