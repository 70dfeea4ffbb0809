"""Tests the in-memory time series of common/telemetry/history.py, which have one sample per interval."""

from itertools import count

import pytest

from mufakat_server.common.telemetry.history import INTERVAL_SECONDS, SAMPLES_MAX, Durations, History, Rates
from mufakat_server.common.telemetry.metric_families import Histogram

INTERVAL_MS = INTERVAL_SECONDS * 1000


def sampled_at(*times_ms: int) -> History:
    """Returns a history with one column, whose value is the number of measurements."""
    history, numbers = History(0), count(1)
    history.watch(("count",), lambda seconds: [next(numbers)])
    for time_ms in times_ms:
        history.take_sample(time_ms)
    return history


def test_each_interval_adds_a_sample_and_the_oldest_are_dropped() -> None:
    # The loop wakes slightly late each time, but the delays must not accumulate.
    history = sampled_at(*(number * INTERVAL_MS + number % 90 for number in range(1, SAMPLES_MAX + 6)))

    assert history.columns() == {"count": list(range(6, SAMPLES_MAX + 6))}
    assert history.columns(2) == {"count": [SAMPLES_MAX + 4, SAMPLES_MAX + 5]}
    assert history.ended_ms == (SAMPLES_MAX + 5) * INTERVAL_MS


@pytest.mark.parametrize(
    ("times_ms", "values"),
    [
        ([INTERVAL_MS // 3], []),
        ([INTERVAL_MS, 4 * INTERVAL_MS + 10, 5 * INTERVAL_MS], [1, None, None, None, 3]),
        ([10**10 * INTERVAL_MS], [None] * SAMPLES_MAX),
    ],
    ids=["too early", "a stall", "a very long stall"],
)
def test_each_ended_interval_has_one_sample_or_a_gap(times_ms, values) -> None:
    """The values during a stall are unknown, and the time axis of a chart must stay correct."""
    assert sampled_at(*times_ms).columns() == {"count": values}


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
