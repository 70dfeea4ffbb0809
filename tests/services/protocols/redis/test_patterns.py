"""Tests glob patterns for keys."""

from fnmatch import fnmatchcase
from random import Random

import pytest

from mufakat_server.services.protocols.redis.resp.glob_patterns import PatternIndex, glob, prefix_of


@pytest.mark.parametrize(
    ("pattern", "fits", "fits_not"),
    [
        (b"user:*", [b"user:", b"user:1"], [b"use", b"xuser:1"]),
        (b"h?llo", [b"hello", b"h\nllo"], [b"hllo", b"heello"]),
        (b"h[ae]llo", [b"hello", b"hallo"], [b"hillo"]),
        (b"h[^e]llo", [b"hallo"], [b"hello"]),
        (b"h[a-c]llo", [b"hbllo"], [b"hdllo"]),
        (b"h[c-a]llo", [b"hbllo"], [b"hdllo"]),
        (b"a\\*b", [b"a*b"], [b"axb"]),
        (b"a[\\]]b", [b"a]b"], [b"a\\b"]),
        (b"a.b+", [b"a.b+"], [b"axbb"]),
        (b"*a*b", [b"ab", b"xaxab", b"abab"], [b"aba", b"b"]),
        (b"**", [b"", b"x"], []),
        (b"", [b""], [b"x"]),
    ],
)
def test_a_pattern_matches_like_in_redis(pattern, fits, fits_not):
    assert [key for key in [*fits, *fits_not] if glob(pattern).fullmatch(key)] == fits
    assert all(key.startswith(prefix_of(pattern)) for key in fits)


@pytest.mark.long
def test_stars_and_question_marks_match_like_fnmatch():
    random = Random(1)
    for _ in range(2_000):
        pattern = "".join(random.choices("ab*?", k=random.randint(0, 7)))
        key = "".join(random.choices("ab", k=random.randint(0, 8)))
        assert bool(glob(pattern.encode()).fullmatch(key.encode())) == fnmatchcase(key, pattern), (pattern, key)


def test_many_stars_do_not_cause_exponential_backtracking():
    """With naive backtracking, this pattern would block the event loop indefinitely."""
    assert not glob(b"*a" * 60 + b"b").fullmatch(b"a" * 250)


def test_a_pattern_may_have_a_prefix_as_long_as_a_key():
    fits = glob(b"k" * 16_000 + b"?").fullmatch
    assert [bool(fits(key)) for key in (b"k" * 16_001, b"k" * 16_000, b"x" * 16_001)] == [True, False, False]


@pytest.mark.long
def test_the_index_finds_the_same_patterns_as_a_full_scan():
    random, index, patterns = Random(1), PatternIndex(), set()
    for _ in range(1_000):
        added, removed, text = (bytes(random.choices(b"aaabb*?[]\\", k=random.randint(0, 4))) for _ in range(3))
        for each in (index, patterns):
            each.add(added)
            each.discard(removed)

        found = [pattern for _, pattern in index.search(text) if pattern is not None]

        assert sorted(found) == sorted(pattern for pattern in patterns if glob(pattern).fullmatch(text))


@pytest.mark.long
def test_a_search_does_not_examine_patterns_with_other_prefixes():
    index = PatternIndex()
    for number in range(20_000):
        index.add(b"socket.io#/tenant-%d#*" % number)

    assert [found for _, found in index.search(b"socket.io#/tenant-7#room#")] == [None, b"socket.io#/tenant-7#*"]
