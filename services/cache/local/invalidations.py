"""The leader's account of invalidations: whose copies of a key may be out of date, and which answers wait for them.

Each write, deletion, expiry or eviction makes every earlier holder of the line pending, the writer's own node and
the leader's included, until it has applied that entry or its lease has run out. Pendings of one key accumulate
over successive writes. (This node has applied the entry when it hears of it, so it never waits for itself.) The
answer to an entry is held while a key that it names has pendings of this entry or an
earlier one; a writer's own node is no reason to hold the writer's answer, because that node gives it only after
its own apply. (Leaving the writer out of the pendings altogether looks harmless and is not: another node's fill
could show the new value while the writer's node still serves the old one.)

An invalidated tag is awaited under a name of its own: for all that held any line of it, and for all that owe an
apply already. From their apply of that one entry on they show none of the lines, swept or not. What the answer to a
later entry waits for is found by the keys that it names: the first that meets such a line removes it, which makes its
holders pending once more.

Every held answer is filed under one of those that it waits for, and looked at again when that one is done: under load
with a node that has stopped, many thousand are held for one key, and all of them looked at with each step took
seconds. A pair of key and node that is done for an answer never holds it again: what is owed later is owed to others.

Only a leader keeps this account, from the first entry of its leadership on; what went before is covered by the
wait after an election (`raft.core.leases.is_open`). The other nodes ask it (`pending_of`).
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from heapq import heappop, heappush

from mufakat_server.common.metric_families import Histogram
from mufakat_server.common.wire import WireError, pack, unpack
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.withheld import IsDone
from mufakat_server.services.cache.replicated.line import Answered, Invalidated, Transition
from mufakat_server.services.cache.replicated.machine import ANSWER_TOPIC, BARRIER_KEY, BARRIER_TOPIC, tag_key
from mufakat_server.services.cache.replicated.store import INVALIDATED_TOPIC, TRANSITION_TOPIC

#: Causes of transitions that take the line from its holders.
INVALIDATING = frozenset({"write", "delete", "expire", "evict", "invalidate"})
#: Applies that are ticked off in one turn.
SETTLED_PER_TURN_MAX = 10_000

#: A key, and a node that may serve what was replaced of it.
Blocker = tuple[str, str]


class Invalidations:
    """Implements `raft.withheld.Withheld` for the cache."""

    def __init__(self, node: RaftNode, wait_seconds: Histogram) -> None:
        self._node = node
        self._now_ms = node.now_ms
        self._wait_seconds = wait_seconds
        #: While this node leads: the ways out of what it listens to.
        self._listening: list[Callable[[], None]] = []
        #: node -> `(index that it must have applied, key)`, oldest first.
        self._owed: dict[str, deque[tuple[int, str]]] = {}
        #: key -> node -> the indexes of `_owed`, oldest first.
        self._pending: dict[str, dict[str, deque[int]]] = {}
        #: Held entries, oldest first: index -> (what else it may wait for, held since).
        self._held: dict[int, tuple[Iterator[Blocker], int]] = {}
        #: Heaps of the held entries that are filed under each.
        self._held_by: dict[Blocker, list[int]] = {}

    def begin(self) -> None:
        self.end()
        self._listening = [
            self._node.subscribe(TRANSITION_TOPIC, self.on_transitions),
            self._node.subscribe(INVALIDATED_TOPIC, self.on_invalidated),
            self._node.subscribe(BARRIER_TOPIC, self.on_barrier),
            self._node.subscribe(ANSWER_TOPIC, self.on_answer),
        ]

    def end(self) -> None:
        for leave in self._listening:
            leave()
        for table in (self._listening, self._owed, self._pending, self._held, self._held_by):
            table.clear()

    def pending(self, key: str) -> tuple[str, ...]:
        """The nodes that invalidations of `key` wait for, as far as this node leads."""
        return tuple(sorted(self._pending.get(key, ())))

    def answer(self, question: bytes) -> bytes:
        """To `pending_of`; empty where this node does not lead."""
        if not self._listening:
            return b""
        try:
            return pack([self.pending(key) for key in unpack(question)])
        except (WireError, TypeError):
            return b""

    def on_transitions(self, transitions: Iterable[Transition]) -> None:
        own = self._node.id
        for transition in transitions:
            if transition.cause in INVALIDATING:
                for node, _ in transition.before.holders:
                    if node != own:
                        self._owe(transition.index, transition.key, node)

    def on_invalidated(self, invalidated: Invalidated) -> None:
        # Whoever owes the apply of an earlier entry may still serve a line of the tag that this entry did not find
        # any more, because it had just been replaced or removed. Which lines those were nobody remembers.
        self._owe_all(invalidated.index, tag_key(invalidated.tag), invalidated.holders)

    def on_barrier(self, barrier: tuple[int, tuple[str, ...]]) -> None:
        index, holders = barrier
        self._owe_all(index, BARRIER_KEY, holders)

    def _owe_all(self, index: int, key: str, holders: Iterable[str]) -> None:
        """Wait for these nodes, and for each node that has not applied an earlier invalidation."""
        for node in sorted({*holders, *self._owed}):
            if node != self._node.id:
                self._owe(index, key, node)

    def _owe(self, index: int, key: str, node: str) -> None:
        """The node may serve what the entry at `index` replaced of `key`."""
        self._pending.setdefault(key, {}).setdefault(node, deque()).append(index)
        self._owed.setdefault(node, deque()).append((index, key))

    def on_answer(self, answer: Answered) -> None:
        if not self._pending.keys().isdisjoint(answer.keys) and self._waits(answer):
            self._hold(answer)

    def waiting(self, is_done: IsDone) -> tuple[tuple[int, ...], frozenset[str]]:
        if not self._owed:
            return (), frozenset()
        left = SETTLED_PER_TURN_MAX
        for node in tuple(self._owed):
            owed = self._owed[node]
            while left and owed and is_done(node, owed[0][0]):
                index, key = owed.popleft()
                self._settle(node, index, key)
                left -= 1
            if not owed:
                del self._owed[node]
        return tuple(self._held), frozenset(self._owed)

    def _settle(self, node: str, index: int, key: str) -> None:
        """`node` serves nothing of `key` any more that the entry at `index` replaced."""
        indexes = self._pending[key][node]
        assert indexes.popleft() == index
        next_index = indexes[0] if indexes else None
        if next_index is None:
            del self._pending[key][node]
            if not self._pending[key]:
                del self._pending[key]
        filed = self._held_by.get((key, node))
        if filed is None:
            return
        while filed and (next_index is None or filed[0] < next_index):
            self._file(heappop(filed))
        if not filed:
            del self._held_by[key, node]

    def _hold(self, answer: Answered) -> None:
        self._held[answer.index] = (self._blockers(answer), self._now_ms())
        self._file(answer.index)

    def _file(self, index: int) -> None:
        """File a held entry under the next that it waits for, or let it go."""
        blockers, since_ms = self._held[index]
        blocker = next(blockers, None)
        if blocker is not None:
            heappush(self._held_by.setdefault(blocker, []), index)
            return
        del self._held[index]
        self._wait_seconds.observe((self._now_ms() - since_ms) / 1000)

    def _waits(self, answer: Answered) -> bool:
        return next(self._blockers(answer), None) is not None

    def _blockers(self, answer: Answered) -> Iterator[Blocker]:
        """Each key and node of which the node may serve what was replaced up to that entry, as that stands when it is
        asked for. What later ones replace is theirs to wait for: else writes of one key by several nodes would hold
        the first one's answer without end."""
        for key in answer.keys:
            for node in tuple(self._pending.get(key, ())):
                indexes = self._pending.get(key, {}).get(node)
                if indexes and node != answer.writer and indexes[0] <= answer.index:
                    yield key, node


async def pending_of(node: RaftNode, keys: Iterable[str]) -> list[list[str] | None]:
    """For each key the nodes that are waited for, sorted; None for each where no leader tells."""
    keys = tuple(keys)
    if not keys:
        return []
    answered = await node.leader_queries.ask(pack(keys))
    return unpack(answered) if answered else [None] * len(keys)
