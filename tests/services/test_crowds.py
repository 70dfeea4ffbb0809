"""Tests that thousands of clients cannot delay heartbeats: each event loop iteration runs a bounded number of
tasks."""

import pytest

from bench.costs import rounds

CROWD = 2_000
#: Limit for the callbacks of one iteration: the lock waiters that one entry notifies, plus a margin.
READY_MAX = 1_100


@pytest.mark.parametrize("scenario", [each for each in rounds.SCENARIOS if each is not rounds.locks_are_listed])
def test_many_clients_are_served_a_few_per_loop_iteration(scenario, monkeypatch):
    monkeypatch.setattr(rounds, "CROWD", CROWD)

    assert 0 < rounds.measure(scenario).most < READY_MAX
