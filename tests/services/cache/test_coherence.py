"""What a node knows of removals: how long a key's absence may be unknown to another node that serves it."""

import pytest

from mufakat_server.common.metrics import Metrics
from mufakat_server.services.cache.local import coherence
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.replicated.commands import Delete, Put
from tests.services.cluster import Replica, SharedLog

RECENT_MS = Replica.removal_unknown_ms(None)


class Node(Replica):
    """Runs for so long that only what the test removes is recent."""

    def __init__(self) -> None:
        super().__init__("node1", SharedLog("cache"))
        self.coherence = Coherence(self, Metrics())
        self.log.time_ms += 10_000

    def remove(self, *keys: str) -> None:
        for key in keys:
            self.log.apply(Put(key, b"1", "node1"))
            self.log.apply(Delete(key))


@pytest.fixture
def node() -> Node:
    return Node()


def test_a_removal_is_recent_for_its_time(node):
    node.remove("k")

    node.log.time_ms += RECENT_MS - 1
    early = node.coherence.is_surely_absent("k"), node.coherence.is_surely_absent("never there")
    node.log.time_ms += 1

    assert early == (False, True)
    assert node.coherence.is_surely_absent("k")


def test_one_look_forgets_a_bounded_number_of_removals(node, monkeypatch):
    """What is not forgotten yet counts by its time all the same."""
    monkeypatch.setattr(coherence, "FORGOTTEN_PER_CALL_MAX", 2)
    node.remove("a", "b", "c", "d", "e")
    node.log.time_ms += RECENT_MS

    left = []
    for key in "edc":
        assert node.coherence.is_surely_absent(key)
        left.append(len(node.coherence._removed))

    assert left == [3, 1, 0]


def test_a_removal_that_was_forgotten_for_want_of_room_makes_every_absence_recent(node, monkeypatch):
    """For as long as it would be itself, and one at a time: the table is never emptied in one go."""
    monkeypatch.setattr(coherence, "REMOVED_MAX", 3)
    node.remove("a")
    node.log.time_ms += 400
    node.remove("b", "c", "d")

    kept = list(node.coherence._removed)
    node.log.time_ms += RECENT_MS - 401
    early = node.coherence.is_surely_absent("a"), node.coherence.is_surely_absent("never there")
    node.log.time_ms += 1

    assert kept == ["b", "c", "d"]
    assert early == (False, False)
    assert [node.coherence.is_surely_absent(key) for key in ("a", "never there", "d")] == [True, True, False]
