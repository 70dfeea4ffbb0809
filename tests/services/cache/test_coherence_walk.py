"""Checks cache coherence on random runs of three nodes, against an oracle that sees the whole log.

The state machine, `Invalidations` and `Coherence` are real. Raft and the read leases are simulated: entries commit
in one order, each node applies them at random times, and leases expire and renew by their rules.

A local hit is stale if the key has changed since that version and a client has already received a response that
reflects the change or any later entry, whatever its key is.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

import pytest

from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.core.lease_records import Leases
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.invalidations import Invalidations
from mufakat_server.services.cache.replicated import expiry_and_invalidation
from mufakat_server.services.cache.replicated.commands import Delete, Fill, Incr, Invalidate, Put
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.services.cache.tools import NODES

pytestmark = pytest.mark.long

KEYS = ("a", "b", "c")
TAGS = ("t", "u")
STEPS = 120


@dataclass(frozen=True)
class Again:
    """A retry of a write with the same `Idempotency-Key`, possibly on another node. It gets the stored result."""

    first: Put | Incr
    answer: dict[str, Any]

    @property
    def key(self) -> str:
        return self.first.key


class Replica:
    """A simulated node with a state machine, a `Coherence`, an applied index and a read lease."""

    def __init__(self, id: str, walk: Walk) -> None:
        self.id = id
        self.walk = walk
        self.inner = CacheMachine()
        self.has_state = True
        self.applied = 0
        self.lease = True
        self.listeners: list[tuple[str, Callable[[Any], None]]] = []
        self.coherence = Coherence(self, Metrics())

    @property
    def machine(self) -> Replica:
        return self

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        self.listeners.append((topic, callback))
        return lambda: None

    def applied_index(self) -> int:
        return self.applied

    def now_ms(self) -> int:
        return 0

    def cluster_time_ms(self) -> int:
        return 1000

    def unpaused_ms(self) -> int:
        return self.now_ms()

    def removal_unknown_ms(self) -> int:
        return 1

    def may_serve_locally(self) -> bool:
        return self.lease

    def apply_next(self) -> dict[str, Any]:
        self.applied += 1
        command = self.walk.log[self.applied - 1]
        context = ApplyContext(self.applied, 1000)
        answer: dict[str, Any] = {}
        if command is None:
            self.inner.advance(context)
        elif isinstance(command, Again):
            self.inner.advance(context)
            answer = self.inner.repeat(context, command.first, command.answer)
        else:
            answer = self.inner.apply(context, command)
        for topic, body in context.events:
            for wanted, callback in self.listeners:
                if wanted == topic:
                    callback(body)
        return answer

    def restore(self, other: Replica) -> None:
        """Installs a snapshot of `other`."""
        self.inner = CacheMachine()
        self.inner.restore(list(other.inner.snapshot()))
        self.applied = other.applied
        self.coherence.on_restored()


class Walk:
    """One random run. The first node is the leader and applies each entry as soon as it is appended."""

    def __init__(self, seed: int) -> None:
        self.chance = Random(seed)
        self.log: list[Any] = []
        self.nodes = {id: Replica(id, self) for id in NODES}
        self.leader = self.nodes[NODES[0]]
        self.account = Invalidations(self.leader, Metrics().cache_invalidation_wait_seconds.labels())
        self.account.begin()
        #: The index that each node must apply before it gets a read lease again.
        self.barriers = dict.fromkeys(NODES, 0)
        #: Operations without a response yet: index -> (node, command, result on the leader).
        self.under_way: dict[int, tuple[str, Any, dict[str, Any]]] = {}
        #: The log indexes at which each key changed. `tags` has the current tags of each key.
        self.changes: dict[str, list[int]] = {key: [] for key in KEYS}
        self.tags: dict[str, tuple[str, ...]] = {}
        #: The highest log index that a response has revealed to a client.
        self.told = 0
        self.hits = 0
        #: Applied writes, which can be retried.
        self.written: list[Again] = []

    def run(self) -> str:
        """Returns a description of the first violation, or an empty string."""
        for _ in range(STEPS):
            self._step()
            self._answer()
            wrong = self._look()
            if wrong:
                return wrong
        return ""

    def _step(self) -> None:
        chance = self.chance
        node = self.nodes[chance.choice(NODES)]
        what = chance.random()
        if what < 0.35:
            self._append(node.id, self._command(node.id))
        elif what < 0.4:
            self._append(node.id, None)
        elif what < 0.8:
            if node.applied < len(self.log):
                node.apply_next()
        elif what < 0.85 and node is not self.leader:
            node.lease = False
        elif what < 0.95:
            node.lease = node.lease or node.applied >= self.barriers[node.id]
        elif node.applied < self.leader.applied:
            node.restore(self.leader)

    def _command(self, node: str) -> Any:
        chance, key = self.chance, self.chance.choice(KEYS)
        tags = tuple(tag for tag in TAGS if chance.random() < 0.5)
        return chance.choice(
            [
                Put(key, b"1", node, tags=tags),
                Incr(key, 1, node),
                Fill(key, node),
                Fill(key, node),
                Fill(key, node),
                Delete(key),
                Invalidate(chance.choice(TAGS)),
                chance.choice(self.written[-5:] or [Fill(key, node)]),
            ]
        )

    def _append(self, node: str, command: Any) -> None:
        self.log.append(command)
        index = len(self.log)
        while self.leader.applied < index:
            answer = self.leader.apply_next()
        if isinstance(command, Put | Incr):
            self.changes[command.key].append(index)
            self.tags[command.key] = command.tags if isinstance(command, Put) else self.tags.get(command.key, ())
            self.written.append(Again(command, answer))
        gone = [command.key] if isinstance(command, Delete) else []
        if isinstance(command, Invalidate):
            gone = [key for key, tags in self.tags.items() if command.tag in tags]
        for key in gone:
            if self.tags.pop(key, None) is not None:
                self.changes[key].append(index)
        if command is not None:
            self.under_way[index] = (node, command, answer)

    def _is_done(self, node: str, index: int) -> bool:
        replica = self.nodes[node]
        if replica.applied >= index:
            return True
        if replica.lease:
            return False
        self.barriers[node] = max(self.barriers[node], index)
        return True

    def _answer(self) -> None:
        """Completes the operations whose response is no longer withheld."""
        leases = Leases(0, 0)
        leases.publish(self.leader.applied, self.account.waiting(self._is_done), 0)
        for index, (node, command, answer) in tuple(self.under_way.items()):
            replica = self.nodes[node]
            if index > min(leases.released_to(node), replica.applied):
                continue
            del self.under_way[index]
            self.told = max(self.told, index)
            if "version" in answer:
                replica.coherence.grant(command.key, answer["version"])

    def _look(self) -> str:
        """Reads every key from every node's memory and returns a description of the first stale hit."""
        for key in KEYS:
            for node in self.nodes.values():
                line, other = node.coherence.may_serve(key), node.coherence.may_serve(KEYS[0])
                together = {key: line, KEYS[0]: other} if line and other else None
                assert node.coherence.may_serve_all([key, KEYS[0]]) == together
                if line is None:
                    continue
                self.hits += 1
                overtaken = [each for each in self.changes[key] if line.version < each <= self.told]
                if overtaken:
                    return f"{node.id} serves version {line.version} of {key}, changed at {overtaken}"
                self.told = max(self.told, line.version)
        return ""


@pytest.mark.parametrize("swept", [0, 1, 1000])
@pytest.mark.parametrize("count", [40, pytest.param(400, marks=pytest.mark.nightly)])
def test_no_random_run_has_a_stale_local_hit(count, swept, monkeypatch):
    """An entry sweeps `swept` lines."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", swept)
    walks = [Walk(seed) for seed in range(count)]

    assert [walk.run() for walk in walks] == [""] * count
    assert sum(walk.hits for walk in walks) > 10 * count
    assert sum(len(walk.under_way) for walk in walks) > 0
    assert sum(isinstance(command, Again) for walk in walks for command in walk.log) > count
