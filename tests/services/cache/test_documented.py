"""Checks that the documented cache limits and MESI transitions match the code."""

import re
from pathlib import Path

import pytest

from mufakat_server.services.base.api import watches
from mufakat_server.services.cache import bodies
from mufakat_server.services.cache.local import change_feed
from mufakat_server.services.cache.replicated import commands
from mufakat_server.services.cache.replicated.directory import TRANSITIONS, Event, State
from mufakat_server.services.cache.replicated.tables import tags
from mufakat_server.services.protocols.http import events
from tests.helpers import numbers_about

DOCS = Path(__file__).parents[3] / "docs"


@pytest.mark.parametrize(
    ("topic", "number"),
    [
        ("`tags`", tags.TAGS_PER_LINE_MAX),
        ("`lease_ttl`", bodies.WAIT_S_MAX),
        ("`lease_ttl`", commands.LEASE_MS_DEFAULT // 1000),
        ("changes", change_feed.BUFFER_MAX),
        ("changes", change_feed.HISTORY_MAX),
        ("silence", watches.HEARTBEAT_SECONDS),
        ("disconnected", events.STALL_SECONDS_MAX),
    ],
)
def test_docs_state_the_limit(topic, number):
    assert number in numbers_about("reference/http-api.md", topic)


def test_waits_and_leases_have_the_same_bound():
    """The docs give one number for both."""
    assert bodies.WAIT_S_MAX * 1000 == commands.LEASE_MS_MAX


def test_mesi_example_in_the_concepts_page_matches_the_transitions():
    """Replays the table row by row and compares the state of every node."""
    page = (DOCS / "concepts/overview.md").read_text("utf-8")
    rows = re.findall(r"^\| (node\d) (writes|reads) \| (\w) \| (\w) \| (\w) \|$", page, re.MULTILINE)
    states: dict[str, State] = {"node1": "I", "node2": "I", "node3": "I"}

    for actor, does, *shown in rows:
        own = Event.OWN_WRITE if does == "writes" else Event.OWN_FILL_SHARED
        other = Event.OTHER_WRITE if does == "writes" else Event.OTHER_FILL
        states = {node: TRANSITIONS[state, own if node == actor else other] for node, state in states.items()}
        assert shown == [*states.values()], (actor, does)
    assert rows
