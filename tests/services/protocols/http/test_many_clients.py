"""Tests that thousands of clients cannot delay heartbeats: each event loop iteration runs a bounded number of
tasks."""

import pytest

from bench.costs import loop_stall

CROWD = 2_000
#: Limit for the callbacks of one iteration: the lock waiters that one entry notifies, plus a margin.
READY_MAX = 1_100


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario", [each for each in loop_stall.SCENARIOS if each is not loop_stall.locks_are_listed]
)
@pytest.mark.nightly_except("readers_are_granted", "messages_come")
def test_many_clients_are_served_a_few_per_loop_iteration(scenario, monkeypatch):
    monkeypatch.setattr(loop_stall, "CROWD", CROWD)

    assert 0 < loop_stall.measure(scenario).most < READY_MAX
