"""Implements the unions, intersections and differences of Redis's sorted sets."""

from collections.abc import Callable, Iterator
from math import isnan
from operator import add
from typing import Any

from mufakat_server.services.cache.replicated.layouts import CHECKSUM_BYTES, SET, type_of

from ..datatypes.containers import Container, count_elements, hashed_all
from ..resp.errors import syntax_error
from ..resp.numbers import at_least, double, integer
from ..resp.replies import Pairs, RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import ITEM_STEPS, ordered, paced
from ..table import NO_KEYS, Arguments, data
from .sorted_sets import Scored, SortedSet, store_scored

Aggregate = Callable[[float, float], float]
_AGGREGATES: dict[bytes, Aggregate] = {b"SUM": add, b"MIN": min, b"MAX": max}


class _Source:
    """A sorted set with a weight. A plain set counts as a sorted set in which all scores are 1."""

    def __init__(self, staged: StagedChanges, key: bytes) -> None:
        stored = staged.stored(key)
        is_set = stored is not None and type_of(stored) == SET
        self._found = Container(staged, key, SET) if is_set else SortedSet(staged, key)
        self.size = self._found.count // (1 if is_set else 2)
        self.weight = 1.0

    def read(self) -> Iterator[Scored]:
        if isinstance(self._found, SortedSet):
            pairs = self._found.each_scored(0, self.size)
        else:
            pairs = ((key[CHECKSUM_BYTES:], 1.0) for key, _ in self._found.elements(0, self.size))
        return ((member, _number(score * self.weight)) for member, score in pairs)

    def scores(self, members: list[bytes]) -> Iterator[float | None]:
        staged = self._found.staged
        if isinstance(self._found, SortedSet):
            scores = self._found.scores(members)
        else:
            values = self._found.values_of([*hashed_all(staged, members)])
            scores = [None if value is None else 1.0 for value in paced(staged, values)]
        # Score times weight can be NaN (`inf * 0`). As in Redis, NaN becomes 0 only after the aggregation.
        return (None if score is None else score * self.weight for score in paced(staged, scores))


def _number(score: float) -> float:
    """Replaces NaN, the result of `inf - inf` or `inf * 0`, with 0, as Redis does."""
    return 0.0 if isnan(score) else score


def _combine(staged: StagedChanges, name: bytes, sources: list[_Source], aggregate: Aggregate) -> dict[bytes, float]:
    first, *others = sources if name.startswith(b"ZDIFF") else sorted(sources, key=lambda each: each.size)
    result = dict(first.read())
    for other in paced(staged, others):
        if name.startswith(b"ZUNION"):
            for member, score in other.read():
                result[member] = _number(aggregate(result[member], score)) if member in result else score
            continue
        rows = zip(result.items(), other.scores([*result]), strict=True)
        if name.startswith(b"ZDIFF"):
            result = {member: score for (member, score), more in rows if more is None}
        else:
            result = {member: _number(aggregate(score, more)) for (member, score), more in rows if more is not None}
    return result


@data("zunion", -3, NO_KEYS)
@data("zinter", -3, NO_KEYS)
@data("zdiff", -3, NO_KEYS)
@data("zintercard", -3, NO_KEYS)
@data("zunionstore", -4, writes=True)
@data("zinterstore", -4, writes=True)
@data("zdiffstore", -4, writes=True)
def combine(staged: StagedChanges, arguments: Arguments) -> Any:
    name = arguments[0].upper()
    stores, counts = name.endswith(b"STORE"), name == b"ZINTERCARD"
    count, rest = integer(arguments[1 + stores]), arguments[2 + stores :]
    if count < 1:
        raise RedisError(f"ERR at least 1 input key is needed for '{name.decode().lower()}' command")
    if count > len(rest):
        raise syntax_error()
    sources = [_Source(staged, key) for key in paced(staged, rest[:count])]
    has_weights = not counts and not name.startswith(b"ZDIFF")
    aggregate, has_scores, limit, at = _AGGREGATES[b"SUM"], False, 0, count
    while at < len(rest):
        staged.spend(ITEM_STEPS)
        word, left = rest[at].upper(), len(rest) - at - 1
        if word == b"WEIGHTS" and has_weights and left >= count:
            for source in paced(staged, sources):
                at += 1
                source.weight = double(rest[at], "weight value is not a float")
        elif word == b"AGGREGATE" and has_weights and left and rest[at + 1].upper() in _AGGREGATES:
            at += 1
            aggregate = _AGGREGATES[rest[at].upper()]
        elif word == b"WITHSCORES" and not stores and not counts:
            has_scores = True
        elif word == b"LIMIT" and counts and left:
            at += 1
            limit = at_least(0, rest[at], "LIMIT can't be negative")
        else:
            raise syntax_error()
        at += 1
    result = _combine(staged, name, sources, aggregate)
    if counts:
        return min(len(result), limit or len(result))
    count_elements(staged, len(result))
    staged.spend_bytes(sum(map(len, paced(staged, result))))
    if stores:
        return store_scored(staged, arguments[1], result.items())
    rows = paced(staged, ordered(staged, [pair[::-1] for pair in paced(staged, result.items())]))
    return Pairs((member, score) for score, member in rows) if has_scores else [member for _, member in rows]
