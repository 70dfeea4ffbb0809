"""Tests that the checkers of the runs with faults tell a correct history from a wrong one."""

from contextlib import suppress

import pytest

from tests.chaos.checkers import Calls, Counters, Holds, Messages
from tests.chaos.soak.resources import FULL_SECONDS, MEMORY, PERIOD_SECONDS, Sample, levels_off


@pytest.mark.parametrize(
    ("history", "is_wrong"),
    [
        ("begin 1, work 1, begin 2, work 2", False),
        ("begin 1, begin 2, work 1", True),
        ("begin 2, begin 1", True),
        ("begin 1, begin 1", True),
    ],
)
def test_holds_must_follow_each_other_with_rising_tokens(history, is_wrong):
    holds = Holds(wrong := [])

    for event, token in map(str.split, history.split(", ")):
        getattr(holds, event)("key", int(token))

    assert bool(wrong) is is_wrong


@pytest.mark.parametrize(
    ("consumed", "is_wrong"), [([0, 1], False), ([1, 0, 2, 0], False), ([0, 2], True), ([0, 1, 3], True)]
)
def test_only_a_message_with_an_unknown_outcome_may_be_missing(consumed, is_wrong):
    messages = Messages(wrong := [], "queue")
    with messages.sending(2):
        pass
    with suppress(TimeoutError), messages.sending():
        raise TimeoutError

    for number in consumed:
        messages.consume(number)
    messages.finish()

    assert bool(wrong) is is_wrong


@pytest.mark.parametrize(("reads", "is_wrong"), [([1, 1, 2], False), ([0], True), ([3], True), ([2, 1], True)])
def test_a_counter_includes_the_acknowledged_increments_and_never_falls(reads, is_wrong):
    counters = Counters(wrong := [])
    with counters.incrementing("key"):
        pass
    with suppress(TimeoutError), counters.incrementing("key"):
        raise TimeoutError

    for value in reads:
        counters.read("key", value, counters.least("key"))

    assert bool(wrong) is is_wrong


def test_an_increment_with_an_unknown_outcome_does_not_hide_a_later_stale_read():
    counters = Counters(wrong := [])
    with suppress(TimeoutError), counters.incrementing("key"):
        raise TimeoutError
    counters.read("key", 1, counters.least("key"))
    with counters.incrementing("key"):
        pass

    counters.read("key", 1, counters.least("key"))

    assert wrong == ["key was read as 1, which is not between 2 and 2"]


@pytest.mark.parametrize(("error", "is_wrong"), [(TimeoutError, False), (KeyError, True)])
def test_a_call_may_raise_only_the_expected_errors(error, is_wrong):
    calls = Calls(wrong := [], TimeoutError)

    with calls.watch("call", 10):
        raise error

    assert (bool(wrong), calls.done.total()) == (is_wrong, 0)


@pytest.mark.parametrize(("leak_per_minute", "passed"), [(0, True), (0.3, True), (0.8, False), (2, False)])
def test_usage_may_grow_at_first_follow_the_backlog_and_have_short_peaks(leak_per_minute, passed):
    """A leak of 0.8 MiB per minute stays below the limit for the last period, but shows in every period."""

    def usage(now):
        backlog = 100 - abs(now % PERIOD_SECONDS - 300) / 3
        return {MEMORY: min(now, 900) / 3 + backlog + 500 * (now % 60 == 0) + leak_per_minute * now / 60}

    samples = [Sample(now, [usage(now) if now % 700 else {}], 0, {}) for now in range(0, FULL_SECONDS + 1, 5)]

    assert levels_off(samples, 0, MEMORY).passed is passed
    assert levels_off(samples[:-1], 0, MEMORY).passed is None


def test_the_last_period_ends_with_the_run():
    samples = [Sample(now, [{MEMORY: 300 + max(0, now - FULL_SECONDS)}], 0, {}) for now in range(0, 4_190, 5)]

    assert levels_off(samples, 0, MEMORY).passed is False
