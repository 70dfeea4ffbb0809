"""Tests which successors the sick leader a may choose, and when a transfer has done harm."""

import pytest

from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.health.figures import Level
from mufakat_server.raft.health.forecast import Forecast
from tests.raft.health.figures import BROKEN, figures_of, steady

SLOW_DISK = {"disk": steady(100)}


def forecast(nodes="abc", heard=None, **options):
    figures = figures_of(nodes, **{"a": SLOW_DISK, **options})
    return Forecast("a", Configuration(voters=tuple(nodes)), {name: figures[name] for name in heard or nodes})


def lost(peers):
    return {"losses": dict.fromkeys(peers, 1)}


def sick(**figures):
    return {**SLOW_DISK, **figures}


SUCCESSORS = {
    "equal links": ({}, "bc"),
    "link between followers is down": ({"links": {"bc": None}}, ""),
    "link between followers was down": ({"links": {"bc": BROKEN}}, ""),
    "link between followers has broken once": ({"b": lost("c"), "c": lost("b")}, ""),
    "five nodes with one broken link": ({"nodes": "abcde", "links": {"bc": None}}, ""),
    "the whole network was down": ({"a": sick(**lost("bc")), "b": lost("ac"), "c": lost("ab")}, ""),
    "the leader is saturated": ({"a": sick(is_saturated=True)}, ""),
    "a follower is saturated": ({"c": {"is_saturated": True}}, ""),
    "one follower has crashed earlier": ({"a": sick(**lost("c")), "b": lost("c")}, "bc"),
    "one follower has just stopped": (
        {"nodes": "abcde", "heard": "abcd", "links": {f"{each}e": BROKEN for each in "abcd"}, "b": lost("e")},
        "bcd",
    ),
    "only the leader's links are down": ({"links": {"ab": BROKEN, "ac": BROKEN}}, "bc"),
    "only the leader's links have broken": ({"a": sick(**lost("bc")), "b": lost("a"), "c": lost("a")}, "bc"),
    "one link of the leader was down": ({"links": {"ab": BROKEN}}, "c"),
    "one link of the leader has broken once": ({"a": sick(**lost("c")), "c": lost("a")}, "b"),
    "slow link between followers": ({"slow_links": ["bc"]}, ""),
    "the leader's links are slow too": ({"slow_links": ["ab", "ac", "bc"]}, "bc"),
    "a node that the leader does not reach": ({"nodes": "abcde", "heard": "abcd", "links": {"be": None}}, "bcd"),
    "one follower is far away": ({"nodes": "abcde", "slow_links": ["ae", "be", "ce", "de"]}, "bcd"),
}


@pytest.mark.parametrize("case", SUCCESSORS)
def test_a_successor_serves_each_member_at_least_as_well(case):
    options, expected = SUCCESSORS[case]
    candidates = options.get("heard", options.get("nodes", "abc"))[1:]

    assert "".join(filter(forecast(**options).is_harmless, candidates)) == expected


def test_the_best_successor_reaches_the_most_members_and_is_the_fastest():
    assert forecast("abcde", links={"bc": None}, slow_links=["cd"]).best("bcde") == "e"
    assert forecast("abcde", links={"bc": None}, slow_links=["cd"]).best("bd") == "d"


def starved(available_ms):
    """b gets a fifth of a processor, and a could get `available_ms`."""
    links = dict.fromkeys(("ab", "bc"), Level(0, 150, 150))
    paused = {"pauses": steady(600), "cpu_available_ms": 200}
    return {"links": links, "a": sick(cpu_available_ms=available_ms), "b": paused}


HARMS = {
    "nothing changes": ({}, False),
    "a link of the successor breaks": ({"links": {"bc": BROKEN}}, True),
    "a link of the successor fills up": ({"slow_links": ["bc"]}, True),
    "all links of the successor fill up": ({"slow_links": ["ab", "bc"]}, False),
    # A burst of writes looks the same, and would make each successor harmful in turn.
    "the successor has a backlog": ({"slow_links": ["ab", "bc"], "b": {"is_saturated": True}}, False),
    "the successor is busy": ({"links": {"bc": Level(0, 150, 150)}}, False),
    "the successor has less processor time": (starved(1000), True),
    "both have little processor time": (starved(200), False),
    "a member is cut off from both": ({"links": {"ac": BROKEN, "bc": BROKEN}}, False),
    "a member has stopped": ({"heard": "ab", "links": {"bc": BROKEN}}, False),
    "the successor has stopped": ({"heard": "ac", "links": {"bc": BROKEN}}, False),
}


@pytest.mark.parametrize("case", HARMS)
def test_a_transfer_has_done_harm_if_the_former_leader_would_serve_a_member_better(case):
    options, expected = HARMS[case]

    assert forecast(**options).does_harm("b", forecast().worst_latencies_ms()) == expected


def test_a_short_outage_can_be_tolerated():
    before_ms = forecast().worst_latencies_ms()

    assert not forecast(links={"bc": BROKEN}).does_harm("b", before_ms, missed_seconds_max=1)
    assert forecast(links={"bc": Level(2, 2, 2, missed_seconds=2)}).does_harm("b", before_ms, missed_seconds_max=1)


def test_a_link_that_was_as_slow_under_the_former_leader_is_no_harm():
    loaded = forecast(slow_links=["ab", "ac"])

    assert not forecast(slow_links=["bc"]).does_harm("b", loaded.worst_latencies_ms())
