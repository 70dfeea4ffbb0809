"""Tests how the sick leader a follows up on its own transfer."""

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
        id="a", group="lock", configuration=members, leadership=leadership, leader="b", leads=False
    )
    succession = Succession([replica], verdict)
    succession.leave(["slow_network"], figures_of(), 0)
    verdict.avoided = frozenset(avoided)

    succession.review([], figures_of(slow_links=["bc"]), HARM_MS)

    assert succession.corrections == {"lock": "a"}
    succession.leave(["slow_network"], figures_of(), HARM_MS + FAILED_MS - 1)
    assert transfers == ["b"]
    succession.leave(["slow_network"], figures_of(), HARM_MS + FAILED_MS)
    assert transfers == ["b", "b"]
