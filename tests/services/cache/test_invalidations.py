"""Tests how the leader tracks which responses are withheld, and for which nodes.

A response is withheld until every holder of an outdated copy has applied the change or lost its read lease.
`test_coherence_walk.py` covers the correctness of tag invalidations.
"""

import random
from collections.abc import Callable
from typing import Any

import pytest

from mufakat_server.common.metrics import Metrics
from mufakat_server.services.cache.local import invalidations
from mufakat_server.services.cache.local.invalidations import Invalidations
from mufakat_server.services.cache.replicated import store
from mufakat_server.services.cache.replicated.commands import Delete, Fill, FillMany, Invalidate, Put, PutMany
from mufakat_server.services.cache.replicated.line import ResultKeys
from mufakat_server.services.cache.replicated.machine import RESULT_TOPIC, CacheMachine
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

    def held(self) -> tuple[int, ...]:
        return self.account.waiting(self.is_done)[0]

    def wanted(self) -> frozenset[str]:
        return self.account.waiting(self.is_done)[1]

    def is_done(self, node: str, index: int) -> bool:
        return node in self.lapsed or self.applied[node] >= index


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_tag_invalidation_waits_for_exactly_the_holders_of_its_lines(leader, monkeypatch):
    """This includes the holders of lines that a later entry sweeps."""
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 1)
    for key, node in (("a", "node1"), ("b", "node2")):
        leader.apply(Put(key, b"1", node, tags=("t",)))
    leader.applied["node4"] = 0
    leader.apply(Fill("b", "node4"))
    leader.apply(Put("d", b"1", "node3"))

    invalidation = leader.apply(Invalidate("t"))

    assert (leader.held(), leader.wanted()) == ((invalidation,), {"node1", "node2", "node4"})


def test_tracking_stops_with_leadership_and_restarts_empty(leader):
    leader.apply(Put("k", b"1", "node1"))
    leader.apply(Put("k", b"2", "node2"))

    leader.account.end()

    assert (leader.held(), leader.wanted()) == ((), frozenset())
    leader.apply(Put("k", b"3", "node3"))
    assert leader.held() == ()
    leader.account.begin()
    assert leader.held() == ()


class CountedKey(str):
    """A key that counts how often it is looked up."""

    looks = 0

    def __hash__(self) -> int:
        CountedKey.looks += 1
        return str.__hash__(self)


def test_stalled_holder_does_not_cause_quadratic_work(leader):
    """One holder misses 1,000 writes. Each step must visit only the responses that it releases."""
    key = CountedKey("k")
    leader.apply(Put(key, b"1", "node3"))
    writes = 1_000
    CountedKey.looks = 0

    for number in range(writes):
        node = f"node{1 + number % 2}"
        index = leader.apply(Put(key, b"1", node))
        leader.apply(Fill(key, "node3"))
        leader.applied["node1"] = leader.applied["node2"] = index
        leader.account.waiting(leader.is_done)
    held = len(leader.held())
    leader.lapsed.add("node3")

    assert held > writes
    assert leader.held() == ()
    assert CountedKey.looks < 100 * writes


def test_one_turn_settles_a_bounded_number_of_invalidations(leader, monkeypatch):
    monkeypatch.setattr(invalidations, "SETTLED_PER_TURN_MAX", 3)
    leader.apply(PutMany(tuple((key, b"1", None, None) for key in "abcdefgh"), "node1"))
    deletes = [leader.apply(Delete(key)) for key in "abcdefgh"]
    leader.lapsed.add("node1")

    held = [leader.held() for _ in range(4)]

    assert held == [tuple(deletes[3:]), tuple(deletes[6:]), (), ()]


@pytest.mark.parametrize("seed", range(10))
def test_withheld_responses_match_the_reference_model(seed):
    """The leader never waits for itself. The run includes expiry and rejected writes, which reveal a version."""
    choose = random.Random(seed)
    leader = Leader()
    owed: list[tuple[str, int, str]] = []
    answers: list[ResultKeys] = []
    nodes = tuple(leader.applied)

    for _ in range(150):
        key, node = choose.choice("abc"), choose.choice((*nodes, leader.id))
        put, fill = Put(key, b"1", node, choose.choice((None, None, 5))), Fill(key, node)
        many = PutMany((("a", b"1", None, None), ("b", b"2", None, None)), node)
        refused = Put(key, b"1", node, None, 10_000)
        commands = [put, put, fill, fill, Delete(key), FillMany(("a", "b", "c"), node), many, refused]
        leader.apply(choose.choice(commands), choose.choice((0, 0, 10)))
        answers += [body for topic, body in leader.log.events if topic == RESULT_TOPIC]
        for each in leader.log.transitions:
            if each.cause != "fill":
                owed += [(holder, each.index, each.key) for holder, _ in each.before.holders if holder != leader.id]
        for applying in nodes:
            if choose.random() < 0.2:
                leader.applied[applying] = choose.randrange(leader.applied[applying], leader.log.index + 1)
        owed = [each for each in owed if not leader.is_done(each[0], each[1])]
        answers = [
            answer
            for answer in answers
            if any(
                index <= answer.index and key in answer.keys and holder != answer.writer
                for holder, index, key in owed
            )
        ]

        assert leader.held() == tuple(answer.index for answer in answers)
        assert leader.wanted() == {holder for holder, _, _ in owed}
