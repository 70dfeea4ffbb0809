"""Tests how a node tracks recent removals. For a short time after a removal, another node may still serve the key."""

import pytest

from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.cache.local import coherence
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.replicated.commands import Delete, Put
from tests.services.cluster import Replica, SharedLog

RECENT_MS = Replica.removal_unknown_ms(None)


class Node(Replica):
    """A replica that has run long enough that only the test's own removals are recent."""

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


@pytest.mark.catches("absence_is_told_too_early")
def test_removal_is_recent_for_a_fixed_time(node):
    node.remove("k")

    node.log.time_ms += RECENT_MS - 1
    early = node.coherence.is_surely_absent("k"), node.coherence.is_surely_absent("never there")
    node.log.time_ms += 1

    assert early == (False, True)
    assert node.coherence.is_surely_absent("k")


def test_one_lookup_prunes_a_bounded_number_of_removals(node, monkeypatch):
    """An old removal no longer counts as recent, even if it is not pruned yet."""
    monkeypatch.setattr(coherence, "FORGOTTEN_PER_CALL_MAX", 2)
    node.remove("a", "b", "c", "d", "e")
    node.log.time_ms += RECENT_MS

    left = []
    for key in "edc":
        assert node.coherence.is_surely_absent(key)
        left.append(len(node.coherence._removed))

    assert left == [3, 1, 0]


def test_a_removal_prunes_only_old_removals_without_any_lookup(node):
    node.remove("a", "b")
    node.log.time_ms += 1
    node.remove("c")
    node.log.time_ms += RECENT_MS - 1

    node.remove("d")

    assert list(node.coherence._removed) == [*map(hash, "cd")]


def test_evicted_removal_makes_every_absence_uncertain(node, monkeypatch):
    """This lasts as long as the evicted removal would have been recent. Removals are evicted one at a time."""
    monkeypatch.setattr(coherence, "REMOVED_MAX", 3)
    node.remove("a")
    node.log.time_ms += 400
    node.remove("b", "c", "d")

    kept = list(node.coherence._removed)
    node.log.time_ms += RECENT_MS - 401
    early = node.coherence.is_surely_absent("a"), node.coherence.is_surely_absent("never there")
    node.log.time_ms += 1

    assert kept == [*map(hash, "bcd")]
    assert early == (False, False)
    assert [node.coherence.is_surely_absent(key) for key in ("a", "never there", "d")] == [True, True, False]
