"""Checks each row of the table of scaling laws. `.ci/run` uses a smaller size and a shorter idle time."""

from dataclasses import replace

import pytest

from mufakat_server.services.queue.local import waiting
from tests.simulation.scaling.dimensions import DIMENSIONS
from tests.simulation.scaling.meter import SIZE, measure

pytestmark = pytest.mark.long

SMALL_SIZE, SHORT_SECONDS = 50, 6
each_dimension = pytest.mark.parametrize("dimension", DIMENSIONS, ids=lambda each: each.name)


def quick_violations(dimension):
    shortened = replace(dimension, idle_seconds=min(dimension.idle_seconds, SHORT_SECONDS))
    return measure(shortened, SMALL_SIZE).violations(dimension)


@each_dimension
def test_ten_times_the_size_costs_about_the_same(dimension):
    assert quick_violations(dimension) == []


@pytest.mark.nightly
@each_dimension
def test_the_laws_hold_for_a_whole_minute_at_a_larger_size(dimension):
    assert measure(dimension, SIZE).violations(dimension) == []


def test_the_table_finds_consumers_that_wake_every_second(monkeypatch):
    wait = waiting.WaitLists.wait
    monkeypatch.setattr(waiting.WaitLists, "wait", lambda self, waiter, seconds: wait(self, waiter, min(seconds, 1)))

    (violation,) = quick_violations(next(each for each in DIMENSIONS if each.name == "subscriptions"))

    assert violation.startswith("an idle minute: calls grow")
