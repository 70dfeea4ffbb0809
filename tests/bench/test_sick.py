"""Tests how `make bench-sick` judges a series of writes."""

from math import inf

import pytest

from bench.sick import Write, recovery_of


@pytest.mark.parametrize(
    ("slow", "normal_after_s", "is_met"),
    [((), 0, True), ((1, 2, 3), 3, True), ((10, 11), 11, False), (range(15), inf, False)],
)
def test_latency_is_normal_after_the_last_slow_second(slow, normal_after_s, is_met):
    found = recovery_of([Write(0, 5)], [Write(second, 300 if second in slow else 5) for second in range(15)])

    assert (normal_after_s, is_met) == (found.normal_after_s, found.is_met)


def test_slow_writes_count_only_if_they_are_frequent():
    after = [Write(1, 150), Write(1.1, 5), Write(1.3, 150), Write(8, 150), Write(11, 5)]

    assert 1.3 == recovery_of([Write(0, 5)], after).normal_after_s


def test_a_failed_write_misses_the_target():
    assert not recovery_of([Write(0, 5)], [Write(1, 5, "503"), Write(11, 5)]).is_met
