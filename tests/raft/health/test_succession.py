"""Tests how the sick leader a chooses its successor, and follows up on its own transfer."""

from types import SimpleNamespace

import pytest

from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.health.succession import FAILED_MS, HARM_MS, Succession
from mufakat_server.raft.health.verdict import Verdict
from tests.raft.health.figures import figures_of


@pytest.mark.parametrize("avoided", ["a", ""], ids=["still sick", "between two verdicts"])
def test_a_leadership_that_returns_stays_for_ten_minutes(avoided):
    transfers, verdict = [], Verdict("a")
    leadership = SimpleNamespace(responsive_successors=lambda: "bc", maybe_start=lambda to: not transfers.append(to))
    members = Configuration(("a", "b", "c"))
    replica = SimpleNamespace(
        id="a", group="lock", configuration=members, leadership=leadership, leader="a", leads=False
    )
    succession = Succession([replica], verdict)
    succession.leave(["slow_network"], figures_of(), 0)
    verdict.avoided, replica.leader = frozenset(avoided), "b"

    succession.review([], figures_of(slow_links=["bc"]), HARM_MS)

    assert succession.corrections == {"lock": "a"}
    replica.leader = "a"
    succession.leave(["slow_network"], figures_of(), HARM_MS + FAILED_MS - 1)
    assert transfers == ["b"]
    succession.leave(["slow_network"], figures_of(), HARM_MS + FAILED_MS)
    assert transfers == ["b", "b"]


@pytest.mark.parametrize(("other_leaders", "successor"), [("b", "c"), ("c", "b"), ("bc", "b")])
def test_a_successor_that_leads_no_other_group_is_preferred(other_leaders, successor):
    transfers = []

    def replica(leader):
        successors = "bc" if leader == "a" else ""
        leadership = SimpleNamespace(responsive_successors=lambda: successors, maybe_start=transfers.append)
        members = Configuration(("a", "b", "c"))
        return SimpleNamespace(id="a", group=leader, configuration=members, leadership=leadership, leader=leader)

    Succession([*map(replica, "a" + other_leaders)], Verdict("a")).leave(["slow_processor"], figures_of(), 0)

    assert transfers == [successor]
