"""Tests the in-memory time series of common/history.py, which have one sample per interval."""

import pytest

from mufakat_server.common.history import INTERVAL_SECONDS, SAMPLES_MAX, Durations, History, Rates
from mufakat_server.common.metric_families import Histogram

INTERVAL_MS = INTERVAL_SECONDS * 1000


def counting(history: History) -> None:
    """Adds a column whose value is the number of measurements."""
    numbers = iter(range(1, 10_000))
    history.watch(("count",), lambda seconds: [next(numbers)])


def test_each_interval_adds_a_sample_and_the_oldest_are_dropped() -> None:
    history = History(0)
    counting(history)

    for number in range(1, SAMPLES_MAX + 6):
        # The loop wakes slightly late each time, but the delays must not accumulate.
        history.take_sample(number * INTERVAL_MS + number % 90)

    assert history.columns() == {"count": list(range(6, SAMPLES_MAX + 6))}
    assert history.columns(2) == {"count": [SAMPLES_MAX + 4, SAMPLES_MAX + 5]}
    assert history.ended_ms == (SAMPLES_MAX + 5) * INTERVAL_MS


def test_a_stall_leaves_a_gap() -> None:
    """The values during the stall are unknown, and the time axis of a chart must stay correct."""
    history = History(0)
    counting(history)
    history.take_sample(INTERVAL_MS)

    history.take_sample(4 * INTERVAL_MS + 10)
    history.take_sample(5 * INTERVAL_MS)

    assert history.columns() == {"count": [1, None, None, None, 3]}


def test_a_very_long_gap_is_limited_to_the_history_size() -> None:
    history = History(0)
    counting(history)

    history.take_sample(10**10 * INTERVAL_MS)

    assert history.columns() == {"count": [None] * SAMPLES_MAX}


def test_no_sample_is_taken_before_the_interval_ends() -> None:
    history = History(0)
    counting(history)

    history.take_sample(INTERVAL_MS // 3)

    assert history.columns() == {"count": []}


def test_rates_are_per_second_since_the_last_sample() -> None:
    counted = [0, 100]
    rates = Rates(lambda: tuple(counted))
    counted[:] = [50, 100]

    assert rates(5.0) == [10, 0]
    assert rates(5.0) == [0, 0]


def test_percentiles_cover_only_the_last_interval() -> None:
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


def test_a_duration_above_all_buckets_counts_as_the_highest_bound() -> None:
    histogram = Histogram()
    durations = Durations(lambda: histogram.counts)
    histogram.observe(100.0)

    assert durations(5.0) == [10_000, 10_000]
