"""Tests how the leader tracks the nodes that may serve an old value.

A response is withheld until every holder of an outdated copy has applied the change or lost its read lease.
`test_coherence_walk.py` covers the correctness of tag invalidations.
"""

import random
from collections.abc import Callable
from string import ascii_lowercase
from typing import Any

import pytest

from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.cache.local.invalidations import Invalidations
from mufakat_server.services.cache.replicated import expiry_and_invalidation
from mufakat_server.services.cache.replicated.commands import (
    Delete,
    Fill,
    FillMany,
    Invalidate,
    Put,
    PutMany,
    SetSharing,
)
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.services.cache.tools import Log


class Leader:
    """A leader's state machine and `Invalidations`. The test controls each node's applied index and lease expiry."""

    def __init__(self) -> None:
        self.id = "leader"
        self.listeners: dict[str, Callable[[Any], None]] = {}
        self.applied = {"node1": 0, "node2": 0, "node3": 0}
        self.lapsed: set[str] = set()
        self.waits = Metrics().cache_invalidation_wait_seconds.labels()
        self.account = Invalidations(self, self.waits)
        self.account.begin()
        self.log = Log(CacheMachine())

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        self.listeners[topic] = callback
        return lambda: self.listeners.__delitem__(topic)

    def now_ms(self) -> int:
        return 1000

    def apply(self, command: Any, after_ms: int = 0) -> int:
        """Applies a command on the leader and returns the index of its entry."""
        self.log.apply(command, after_ms)
        for topic, body in self.log.events:
            if topic in self.listeners:
                self.listeners[topic](body)
        return self.log.index

    def pending(self) -> dict[str, int]:
        return self.account.waiting(self.is_done)

    def is_done(self, node: str, index: int) -> bool:
        return node in self.lapsed or self.applied[node] >= index


@pytest.fixture
def leader() -> Leader:
    return Leader()


@pytest.mark.catches("invalidation_of_a_tag_waits_for_nobody")
def test_tag_invalidation_waits_for_exactly_the_holders_of_its_lines(leader, monkeypatch):
    """This includes the holders of lines that a later entry sweeps."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 1)
    for key, node in (("a", "node1"), ("b", "node2")):
        leader.apply(Put(key, b"1", node, tags=("t",)))
    leader.applied["node4"] = 0
    leader.apply(Fill("b", "node4"))
    leader.apply(Put("d", b"1", "node3"))

    invalidation = leader.apply(Invalidate("t"))

    assert leader.pending() == dict.fromkeys(("node1", "node2", "node4"), invalidation)


@pytest.mark.catches("tag_ignores_a_new_sharer")
def test_tag_invalidation_waits_for_a_sharer_that_entered_after_the_write(leader):
    leader.apply(Put("k", b"1", "node1", tags=("t",)))
    leader.apply(SetSharing("node2", is_sharing=True))
    leader.applied = dict.fromkeys(leader.applied, leader.log.index)

    invalidation = leader.apply(Invalidate("t"))

    assert leader.pending() == {"node1": invalidation, "node2": invalidation}


def test_tracking_stops_with_leadership_and_restarts_empty(leader):
    leader.apply(Put("k", b"1", "node1"))
    leader.apply(Put("k", b"2", "node2"))

    leader.account.end()

    assert leader.pending() == {}
    leader.apply(Put("k", b"3", "node3"))
    assert leader.pending() == {}
    leader.account.begin()
    assert leader.pending() == {}


def test_work_grows_with_the_entries_and_not_with_their_keys_or_the_backlog(leader):
    """One holder misses 200 writes of 26 keys."""
    write, checks = PutMany(tuple((key, b"1", None, None) for key in ascii_lowercase), "node1"), []
    leader.apply(write)

    for _ in range(200):
        leader.apply(write)
        assert leader.account.waiting(lambda *check: checks.append(check)) == {"node1": 2}

    assert leader.account.waiting(lambda *check: checks.append(check) or True) == {}
    assert len(checks) == 400


@pytest.mark.parametrize("seed", range(10))
def test_pending_nodes_match_the_reference_model(seed):
    """The leader never waits for itself. The run includes expiry and rejected writes."""
    choose = random.Random(seed)
    leader = Leader()
    owed: list[tuple[str, int, str]] = []
    nodes = tuple(leader.applied)

    for _ in range(150):
        key, node = choose.choice("abc"), choose.choice((*nodes, leader.id))
        put, fill = Put(key, b"1", node, choose.choice((None, None, 5))), Fill(key, node)
        many = PutMany((("a", b"1", None, None), ("b", b"2", None, None)), node)
        refused = Put(key, b"1", node, None, 10_000)
        commands = [put, put, fill, fill, Delete(key), FillMany(("a", "b", "c"), node), many, refused]
        leader.apply(choose.choice(commands), choose.choice((0, 0, 10)))
        for each in leader.log.transitions:
            if each.cause != "fill":
                owed += [(holder, each.index, each.key) for holder, _ in each.before.holders if holder != leader.id]
        for applying in nodes:
            if choose.random() < 0.2:
                leader.applied[applying] = choose.randrange(leader.applied[applying], leader.log.index + 1)
        owed = [each for each in owed if not leader.is_done(each[0], each[1])]

        assert leader.pending() == {holder: index for holder, index, _ in reversed(owed)}
        assert leader.account.pending(["a"]) == [sorted({holder for holder, _, key in owed if key == "a"})]
