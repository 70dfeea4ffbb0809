"""Tests which state changes a node logs, and the rate limits of these log lines (raft/reporting/state_log.py)."""

from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.messaging.reach import Reach
from mufakat_server.raft.reporting.state_log import ELECTIONS_MAX, FULL_PAUSE_MS, LEADER_PAUSE_MS, StateLog
from mufakat_server.raft.runtime.condition import Condition

NOT_LED = "the group has no leader, for longer than an election should take"
FULL = "the disk is full: this node refuses writes"
ROOM = "the disk has free space again"


class LoggedNode:
    """A stub node that the test modifies, with the log lines that were written about it."""

    def __init__(self, lines: list[Any]) -> None:
        self.state = SimpleNamespace(leader="", term=0, leader_changes=0)
        self.configuration = SimpleNamespace(voters=("a", "b", "c"), members=("a", "b", "c"))
        core = SimpleNamespace(
            id="a", now_ms=0, state=self.state, config=CoreConfig(id="a"), configuration=self.configuration
        )
        self.condition = Condition()
        transport = SimpleNamespace(is_connected=lambda peer: peer == "b")
        self._state_log = StateLog("test", core, self.condition, Reach(core, transport))
        self._lines = lines

    def lead(self, leader: str, term: int) -> None:
        self.state.leader, self.state.term = leader, term
        self.state.leader_changes += 1

    def lines_after(self, now_ms: int) -> list[Any]:
        """Returns the log lines that a turn at this time writes."""
        before = len(self._lines)
        self._state_log.observe(now_ms)
        return self._lines[before:]


@pytest.fixture
def told() -> Any:
    with capture_logs() as lines:
        yield LoggedNode(lines)


def test_missing_leader_is_logged_once_and_only_after_a_long_election(told):
    timeout_ms = CoreConfig(id="a").election_timeout_max_ms
    told.lead("a", 1)
    told.lines_after(0)

    told.state.leader = ""
    usual = told.lines_after(10_000) + told.lines_after(10_000 + timeout_ms)
    long = told.lines_after(10_000 + ELECTIONS_MAX * timeout_ms)
    longer = told.lines_after(60_000)

    assert usual == [] == longer
    assert [(line["event"], line["reason"]) for line in long] == [
        (NOT_LED, "no leader is known yet; try again shortly")
    ]


def test_frequent_leader_changes_are_rate_limited_and_the_last_is_logged(told):
    """A flapping network must not fill the log."""
    for term in range(1, 50):
        told.lead("ab"[term % 2], term)
        told.lines_after(term)

    line = told.lines_after(1 + LEADER_PAUSE_MS)

    assert [(each["leader"], each["term"], each["left_out"]) for each in line] == [("b", 49, 47)]
    assert told.lines_after(10 * LEADER_PAUSE_MS) == []


def test_removed_node_does_not_log_a_missing_leader(told):
    told.configuration.members = ("b", "c")

    assert told.lines_after(0) + told.lines_after(100_000) == []


def test_logging_of_a_repeatedly_full_disk_is_rate_limited(told):
    """Other programs may fill the free space again and again."""
    told.lead("b", 1)
    told.lines_after(0)
    events = []
    for now_ms in range(0, FULL_PAUSE_MS, 100):
        told.condition.is_disk_full = not told.condition.is_disk_full
        events += [line["event"] for line in told.lines_after(now_ms)]

    assert events == [FULL, ROOM]
    told.condition.is_disk_full = True
    assert [line["event"] for line in told.lines_after(FULL_PAUSE_MS)] == [FULL]
