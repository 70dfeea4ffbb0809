"""Implements the Redis commands on a range of a sorted set: by rank, by score, or by member (lexicographic)."""

from collections.abc import Callable
from functools import cache
from math import inf, nextafter
from typing import Any

from ..datatypes.containers import span
from ..resp.errors import syntax_error
from ..resp.numbers import check_option_count, double, integer
from ..resp.replies import Pairs, RedisError
from ..staging.changes import StagedChanges
from ..table import TWO_KEYS, Arguments, data
from .sorted_sets import SortedSet, store_scored

#: A parsed range is a function. It takes a sorted set and returns the ranks `(start, stop)` that the range covers.
Range = Callable[[SortedSet], tuple[int, int]]


def _by_rank(lowest: bytes, highest: bytes) -> Range:
    first, last = integer(lowest), integer(highest)
    return lambda found: span(first, last, found.size)


def _by_score(lowest: bytes, highest: bytes) -> Range:
    # Redis reads an empty bound as 0.
    first = double(lowest.removeprefix(b"(") or b"0", "min or max is not a float")
    last = double(highest.removeprefix(b"(") or b"0", "min or max is not a float")
    return lambda found: (_rank(found, first, lowest[:1] == b"("), _rank(found, last, highest[:1] != b"("))


def _rank(found: SortedSet, score: float, is_after: bool) -> int:
    if is_after and score == inf:
        return found.size
    return found.rank_of(nextafter(score, inf) if is_after else score)


def _by_member(lowest: bytes, highest: bytes) -> Range:
    if not all(bound in (b"-", b"+") or bound[:1] in (b"(", b"[") for bound in (lowest, highest)):
        raise RedisError("ERR min or max not valid string range item")

    def rank(found: SortedSet, bound: bytes, is_after: bool) -> int:
        if bound in (b"-", b"+") or not found.size:
            return 0 if bound == b"-" else found.size
        # Redis defines these ranges only if all members have the same score.
        return found.rank_of(next(found.each_scored(0, 1))[1], bound[1:] + b"\0" * is_after)

    return lambda found: (rank(found, lowest, lowest[:1] == b"("), rank(found, highest, highest[:1] == b"["))


@cache
def _parser_of(name: bytes) -> Callable[[bytes, bytes], Range]:
    """Returns the parser for the kind of range that a command or option names."""
    return _by_member if b"LEX" in name else _by_score if b"SCORE" in name or name == b"ZCOUNT" else _by_rank


@data("zcount", 4)
@data("zlexcount", 4)
def zcount(staged: StagedChanges, arguments: Arguments) -> Any:
    start, stop = _parser_of(arguments[0].upper())(*arguments[2:])(SortedSet(staged, arguments[1]))
    return max(0, stop - start)


@data("zremrangebyrank", 4, writes=True)
@data("zremrangebyscore", 4, writes=True)
@data("zremrangebylex", 4, writes=True)
def zremrange(staged: StagedChanges, arguments: Arguments) -> Any:
    ranks, found = _parser_of(arguments[0].upper())(*arguments[2:]), SortedSet(staged, arguments[1])
    return found.remove_range(*ranks(found))


@data("zrange", -4)
@data("zrevrange", -4)
@data("zrangebyscore", -4)
@data("zrevrangebyscore", -4)
@data("zrangebylex", -4)
@data("zrevrangebylex", -4)
def zrange(staged: StagedChanges, arguments: Arguments) -> Any:
    found, start, stop, is_reversed, has_scores = _select(staged, arguments[0].upper(), arguments[1:])
    if start == stop:
        return []
    step = -1 if is_reversed else 1
    return Pairs(found.scored(start, stop)[::step]) if has_scores else found.members(start, stop)[::step]


@data("zrangestore", -5, TWO_KEYS, writes=True)
def zrangestore(staged: StagedChanges, arguments: Arguments) -> Any:
    found, start, stop, _, _ = _select(staged, b"ZRANGESTORE", arguments[2:])
    return store_scored(staged, arguments[1], found.scored(start, stop))


def _select(staged: StagedChanges, name: bytes, arguments: Arguments) -> tuple[SortedSet, int, int, bool, bool]:
    """Parses `key start stop options`. Returns `(set, start rank, stop rank, is reversed, include scores)`."""
    is_general = name in (b"ZRANGE", b"ZRANGESTORE")
    parse, is_reversed, has_scores, offset, limit = _parser_of(name), name[1:4] == b"REV", False, 0, -1
    check_option_count(len(arguments))
    at = 3
    while at < len(arguments):
        word = arguments[at].upper()
        if word == b"WITHSCORES" and name != b"ZRANGESTORE":
            has_scores = True
        elif word == b"LIMIT" and at + 2 < len(arguments):
            offset, limit = integer(arguments[at + 1]), integer(arguments[at + 2])
            at += 2
        elif word == b"REV" and is_general and not is_reversed:
            is_reversed = True
        elif word in (b"BYSCORE", b"BYLEX") and is_general and parse is _by_rank:
            parse = _parser_of(word)
        else:
            raise syntax_error()
        at += 1
    if limit != -1 and parse is _by_rank:
        raise RedisError("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if has_scores and parse is _by_member:
        raise RedisError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    bounds = arguments[1:3]
    ranks = parse(*(bounds[::-1] if is_reversed and parse is not _by_rank else bounds))
    found = SortedSet(staged, arguments[0])
    if not found.count:
        return found, 0, 0, is_reversed, has_scores
    start, stop = ranks(found)
    if parse is _by_rank:
        start, stop = (found.size - stop, found.size - start) if is_reversed else (start, stop)
    else:
        count = 0 if offset < 0 else max(0, stop - start - offset)
        count = count if limit < 0 else min(count, limit)
        start = stop - offset - count if is_reversed else start + offset
        start, stop = (start, start + count) if count else (0, 0)
    return found, start, stop, is_reversed, has_scores
