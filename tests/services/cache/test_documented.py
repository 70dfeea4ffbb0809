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

DOCS = Path(__file__).parents[3] / "docs"
TEXT = (DOCS / "reference/http-api.md").read_text().partition("\n## Cache\n")[2]
WORDS = " ".join(TEXT.split())


@pytest.mark.parametrize(
    "sentence",
    [
        f"takes up to {tags.TAGS_PER_LINE_MAX} `tags`",
        f"(seconds, both up to {bodies.WAIT_S_MAX})",
        f"for `lease_ttl` ({commands.LEASE_MS_DEFAULT // 1000} s) of cluster time",
        f"did not take {change_feed.BUFFER_MAX:,} changes in time",
        f"more than the last {change_feed.HISTORY_MAX:,} changes at this node",
        f"after {watches.HEARTBEAT_SECONDS:.0f} s of silence",
        f"takes nothing for {events.STALL_SECONDS_MAX:.0f} s is disconnected",
    ],
)
def test_docs_state_the_limit(sentence):
    assert sentence in WORDS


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
    assert len(rows) == 4
