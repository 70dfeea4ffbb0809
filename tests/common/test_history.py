"""common/history.py: columns of numbers, one for each interval, and what is measured for them."""

import pytest

from mufakat_server.common.history import INTERVAL_SECONDS, SAMPLES_MAX, Durations, History, Rates
from mufakat_server.common.metric_families import Histogram

INTERVAL_MS = INTERVAL_SECONDS * 1000


def counting(history: History) -> None:
    """A column that says how many intervals were measured."""
    numbers = iter(range(1, 10_000))
    history.watch(("count",), lambda seconds: [next(numbers)])


def test_each_interval_adds_a_number_to_every_column_and_the_oldest_go() -> None:
    """Memory is bounded."""
    history = History(0)
    counting(history)

    for number in range(1, SAMPLES_MAX + 6):
        # The loop wakes a little late each time, and that does not add up.
        history.look(number * INTERVAL_MS + number % 90)

    assert history.columns() == {"count": list(range(6, SAMPLES_MAX + 6))}
    assert history.columns(2) == {"count": [SAMPLES_MAX + 4, SAMPLES_MAX + 5]}
    assert history.ended_ms == (SAMPLES_MAX + 5) * INTERVAL_MS


def test_a_node_that_stood_still_has_a_gap() -> None:
    """What happened meanwhile, and when, nobody can say; and a chart's times must stay right."""
    history = History(0)
    counting(history)
    history.look(INTERVAL_MS)

    history.look(4 * INTERVAL_MS + 10)
    history.look(5 * INTERVAL_MS)

    assert history.columns() == {"count": [1, None, None, None, 3]}


def test_a_gap_of_days_costs_no_more_than_all_there_is() -> None:
    history = History(0)
    counting(history)

    history.look(10**10 * INTERVAL_MS)

    assert history.columns() == {"count": [None] * SAMPLES_MAX}


def test_a_look_that_comes_too_early_changes_nothing() -> None:
    history = History(0)
    counting(history)

    history.look(INTERVAL_MS // 3)

    assert history.columns() == {"count": []}


def test_rates_are_of_the_time_that_has_passed() -> None:
    counted = [0, 100]
    rates = Rates(lambda: tuple(counted))
    counted[:] = [50, 100]

    assert rates(5.0) == [10, 0]
    assert rates(5.0) == [0, 0]


def test_percentiles_are_of_what_was_timed_since_the_last_look() -> None:
    """A slow hour must not colour the next one."""
    histogram = Histogram()
    histogram.observe(3.0)
    durations = Durations(lambda: histogram.counts)
    for _ in range(90):
        histogram.observe(0.0015)
    for _ in range(10):
        histogram.observe(0.04)

    median, high = durations(5.0)

    assert median == pytest.approx(1 + 50 / 90)
    assert high == pytest.approx(20 + 30 * 9 / 10)
    assert durations(5.0) == [None, None]


def test_what_is_above_all_bounds_counts_as_the_last_one() -> None:
    histogram = Histogram()
    durations = Durations(lambda: histogram.counts)
    histogram.observe(100.0)

    assert durations(5.0) == [10_000, 10_000]
