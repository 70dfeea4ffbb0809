"""Tracks pending invalidations on the leader, and withholds responses until no node can serve an older value.

A line is a key with its value, and its holders are the nodes that may serve it from their own memory. When a log
entry writes or removes a line, every previous holder becomes "pending": the holder may still serve the old value.
It stays pending until it has applied that entry or its read lease has expired. This is tracked separately for each
write. The leader is never pending, because it has already applied the entry.

For example, entry 7 writes the key k, which node B holds. The response to entry 7 is withheld while B is pending, and
so are the responses to later entries that use k. There is one exception: if B itself received the write, the response
to entry 7 is not withheld for B, because B applies the entry before it responds. Later entries must still wait for B.
Otherwise a read at node C could return the new value while B still serves the old value.

Lines can have tags. If entry 8 invalidates the tag t, the leader tracks t as if it were a key. The response to entry
8 waits for the holders of all lines with that tag, and for all nodes that are already pending. A node stops serving
these lines when it applies entry 8, but keeps them in memory. If entry 9 then uses such a line, it removes the line,
which makes the holders pending for the line's own key. So entry 9 only has to check its keys, and not their tags.

A blocker is a pending `(key, node)` pair. The leader files each withheld response under one of its blockers, and
checks the response again only when that blocker is gone. Checking all responses every time would take seconds,
because thousands can be waiting for a stopped node. A response never has to wait for the same blocker twice, because
a new write of the key delays only the responses from that write on.

A new leader does not know which nodes are still pending from earlier terms. It therefore sends no response while a
read lease from an earlier leader may still be valid (`raft.core.leases.is_open`).
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from heapq import heappop, heappush

from mufakat_server.common.metric_families import Histogram
from mufakat_server.common.wire import WireError, pack, unpack
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.withheld import IsDone
from mufakat_server.services.cache.replicated.line import Invalidated, ResultKeys, Transition
from mufakat_server.services.cache.replicated.machine import BARRIER_KEY, BARRIER_TOPIC, RESULT_TOPIC, tag_key
from mufakat_server.services.cache.replicated.store import INVALIDATED_TOPIC, TRANSITION_TOPIC

#: The kinds of change to a line (`Transition.cause`) that make the holders' copies invalid.
INVALIDATING = frozenset({"write", "delete", "move", "expire", "evict", "invalidate"})
#: Maximum number of finished invalidations that one call of `Invalidations.waiting` processes.
SETTLED_PER_TURN_MAX = 10_000

#: `(key, node)`: the node may still serve an old value of the key.
Blocker = tuple[str, str]


class Invalidations:
    """Tracks the cache's pending nodes and withheld responses. Implements `raft.withheld.Withheld`."""

    def __init__(self, node: RaftNode, wait_seconds: Histogram) -> None:
        self._node = node
        self._now_ms = node.now_ms
        self._wait_seconds = wait_seconds
        #: Functions that cancel the event subscriptions. Empty unless this node is the leader.
        self._unsubscribe: list[Callable[[], None]] = []
        #: node -> `(index that the node must apply, key)`, oldest first.
        self._unapplied: dict[str, deque[tuple[int, str]]] = {}
        #: The same data by key: key -> node -> indexes that the node must apply, oldest first.
        self._pending: dict[str, dict[str, deque[int]]] = {}
        #: Index of a withheld response -> (its remaining blockers, start of the wait), oldest first.
        self._withheld: dict[int, tuple[Iterator[Blocker], int]] = {}
        #: Blocker -> heap of the indexes of the withheld responses that are filed under it.
        self._withheld_by: dict[Blocker, list[int]] = {}

    def begin(self) -> None:
        self.end()
        self._unsubscribe = [
            self._node.subscribe(TRANSITION_TOPIC, self.on_transitions),
            self._node.subscribe(INVALIDATED_TOPIC, self.on_invalidated),
            self._node.subscribe(BARRIER_TOPIC, self.on_barrier),
            self._node.subscribe(RESULT_TOPIC, self.on_answer),
        ]

    def end(self) -> None:
        for unsubscribe in self._unsubscribe:
            unsubscribe()
        for table in (self._unsubscribe, self._unapplied, self._pending, self._withheld, self._withheld_by):
            table.clear()

    def pending(self, key: str) -> tuple[str, ...]:
        """Returns the nodes with a pending invalidation of `key`. Empty unless this node is the leader."""
        return tuple(sorted(self._pending.get(key, ())))

    def answer(self, query: bytes) -> bytes:
        """Returns the encoded pending nodes of each key in `query`. Returns b"" unless this node is the leader."""
        if not self._unsubscribe:
            return b""
        try:
            return pack([self.pending(key) for key in unpack(query)])
        except (WireError, TypeError):
            return b""

    def on_transitions(self, transitions: Iterable[Transition]) -> None:
        own = self._node.id
        for transition in transitions:
            if transition.cause in INVALIDATING:
                for node, _ in transition.before.holders:
                    if node != own:
                        self._add_pending(transition.index, transition.key, node)

    def on_invalidated(self, invalidated: Invalidated) -> None:
        # Also wait for all nodes that are already pending. Such a node may still serve a line that was replaced or
        # removed before this entry, and the leader does not know whether that line had the tag.
        self._add_all_pending(invalidated.index, tag_key(invalidated.tag), invalidated.holders)

    def on_barrier(self, barrier: tuple[int, tuple[str, ...]]) -> None:
        index, holders = barrier
        self._add_all_pending(index, BARRIER_KEY, holders)

    def _add_all_pending(self, index: int, key: str, holders: Iterable[str]) -> None:
        """Marks `holders` as pending for `key`, together with all nodes that are already pending for any key."""
        for node in sorted({*holders, *self._unapplied}):
            if node != self._node.id:
                self._add_pending(index, key, node)

    def _add_pending(self, index: int, key: str, node: str) -> None:
        """Records that `node` may serve an old value of `key` until it has applied the entry at `index`."""
        self._pending.setdefault(key, {}).setdefault(node, deque()).append(index)
        self._unapplied.setdefault(node, deque()).append((index, key))

    def on_answer(self, answer: ResultKeys) -> None:
        if not self._pending.keys().isdisjoint(answer.keys) and self._waits(answer):
            self._hold(answer)

    def waiting(self, is_done: IsDone) -> tuple[tuple[int, ...], frozenset[str]]:
        if not self._unapplied:
            return (), frozenset()
        left = SETTLED_PER_TURN_MAX
        for node in tuple(self._unapplied):
            owed = self._unapplied[node]
            while left and owed and is_done(node, owed[0][0]):
                index, key = owed.popleft()
                self._settle(node, index, key)
                left -= 1
            if not owed:
                del self._unapplied[node]
        return tuple(self._withheld), frozenset(self._unapplied)

    def _settle(self, node: str, index: int, key: str) -> None:
        """Records that `node` can no longer serve the value of `key` that the entry at `index` replaced."""
        indexes = self._pending[key][node]
        assert indexes.popleft() == index
        next_index = indexes[0] if indexes else None
        if next_index is None:
            del self._pending[key][node]
            if not self._pending[key]:
                del self._pending[key]
        filed = self._withheld_by.get((key, node))
        if filed is None:
            return
        while filed and (next_index is None or filed[0] < next_index):
            self._file_or_release(heappop(filed))
        if not filed:
            del self._withheld_by[key, node]

    def _hold(self, answer: ResultKeys) -> None:
        self._withheld[answer.index] = (self._blockers(answer), self._now_ms())
        self._file_or_release(answer.index)

    def _file_or_release(self, index: int) -> None:
        """Files a withheld response under its next blocker, or releases it if no blocker remains."""
        blockers, since_ms = self._withheld[index]
        blocker = next(blockers, None)
        if blocker is not None:
            heappush(self._withheld_by.setdefault(blocker, []), index)
            return
        del self._withheld[index]
        self._wait_seconds.observe((self._now_ms() - since_ms) / 1000)

    def _waits(self, answer: ResultKeys) -> bool:
        return next(self._blockers(answer), None) is not None

    def _blockers(self, answer: ResultKeys) -> Iterator[Blocker]:
        """Yields the blockers of a response: each `(key, node)` that is pending because of the response's entry or an
        earlier entry. A pair is checked only when the caller requests the next item.

        Invalidations by later entries are ignored. Otherwise repeated writes of one key by several nodes could
        withhold the first response forever.
        """
        for key in answer.keys:
            for node in tuple(self._pending.get(key, ())):
                indexes = self._pending.get(key, {}).get(node)
                if indexes and node != answer.writer and indexes[0] <= answer.index:
                    yield key, node


async def pending_of(node: RaftNode, keys: Iterable[str]) -> list[list[str] | None]:
    """Queries the leader for the sorted pending nodes of each key. Returns None per key if no leader replies."""
    keys = tuple(keys)
    if not keys:
        return []
    reply = await node.queries.ask_leader(pack(keys))
    return unpack(reply) if reply else [None] * len(keys)
