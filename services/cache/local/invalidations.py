"""Tracks, on the leader, the nodes that may still serve an old value from their own memory.

A line is a key with its value, and its holders are the nodes that may serve it locally. When a log entry writes or
removes a line, every previous holder becomes *pending*. It stays pending until it has applied that entry or its read
lease has expired. The leader is never pending, because it has already applied the entry.

For example, entry 7 writes the keys x and y, and node B holds x. While B is pending, the other nodes withhold the
responses to entry 7 and to all later entries, whatever their keys are. Otherwise a client could read the new y, or
a value that was computed from it, and afterwards the old x at B.

A new leader does not know which nodes are still pending from earlier terms. It therefore sends no response while a
read lease from an earlier leader may still be valid (`raft.core.leases.is_open`).
"""

from collections import deque
from collections.abc import Callable, Iterable

from mufakat_server.common.telemetry.metric_families import Histogram
from mufakat_server.common.wire import WireError, pack, unpack
from mufakat_server.raft.hooks import IsDone

from ..replica import CacheReplica
from ..replicated.directory import M
from ..replicated.expiry_and_invalidation import INVALIDATED_TOPIC
from ..replicated.line import Invalidated, Transition
from ..replicated.store import BARRIER_TOPIC, TRANSITION_TOPIC, BarrierEvent

#: The kinds of change to a line (`Transition.cause`) that make the holders' copies invalid.
INVALIDATING = frozenset({"write", "delete", "move", "expire", "evict", "invalidate"})


class Invalidations:
    """Tracks the cache's pending nodes. Implements `raft.hooks.Withheld`."""

    def __init__(self, node: CacheReplica, wait_seconds: Histogram) -> None:
        self._node = node
        self._now_ms = node.now_ms
        self._wait_seconds = wait_seconds
        #: Functions that cancel the event subscriptions. Empty unless this node is the leader.
        self._unsubscribe: list[Callable[[], None]] = []
        #: Pending node -> `(index that the node must apply, keys of its old values)`, oldest first.
        self._unapplied: dict[str, deque[tuple[int, list[str]]]] = {}
        #: For the metric: `(index, start of the wait)` of the entries that wait for a node other than their writer.
        self._waits: deque[tuple[int, int]] = deque()

    def begin(self) -> None:
        self.end()
        self._unsubscribe = [
            self._node.subscribe(TRANSITION_TOPIC, self.on_transitions),
            self._node.subscribe(INVALIDATED_TOPIC, self.on_invalidated),
            self._node.subscribe(BARRIER_TOPIC, self.on_barrier),
        ]

    def end(self) -> None:
        for unsubscribe in self._unsubscribe:
            unsubscribe()
        for table in (self._unsubscribe, self._unapplied, self._waits):
            table.clear()

    def pending(self, keys: list[str]) -> list[list[str]]:
        """Returns the sorted pending nodes of each key. The lists are empty unless this node is the leader."""
        stale = {node: set().union(*[old for _, old in owed]) for node, owed in sorted(self._unapplied.items())}
        return [[node for node in stale if key in stale[node]] for key in keys]

    def answer(self, query: bytes) -> bytes:
        """Returns the encoded pending nodes of each key in `query`. Returns b"" unless this node is the leader."""
        if not self._unsubscribe:
            return b""
        try:
            return pack(self.pending(unpack(query)))
        except WireError, TypeError:
            return b""

    def on_transitions(self, transitions: Iterable[Transition]) -> None:
        """Handles transitions of one entry."""
        own, before, after = self._node.id, None, None
        for transition in transitions:
            if transition.cause in INVALIDATING:
                # Consecutive lines usually have the same holders.
                if transition.before is not before or transition.after is not after:
                    before, after, stale = transition.before, transition.after, []
                    for node, _ in before.holders:
                        if node != own:
                            stale.append(self._add_pending(transition.index, node, after.holders == ((node, M),)))
                for keys in stale:
                    keys.append(transition.key)

    def on_invalidated(self, invalidated: Invalidated) -> None:
        self.on_barrier((invalidated.index, invalidated.holders))

    def on_barrier(self, barrier: BarrierEvent) -> None:
        index, holders = barrier
        for node in holders:
            if node != self._node.id:
                self._add_pending(index, node)

    def _add_pending(self, index: int, node: str, is_writer: bool = False) -> list[str]:
        """Records that `node` may serve old values until it has applied `index`. Returns the list of their keys."""
        if not is_writer and not (self._waits and self._waits[-1][0] == index):
            self._waits.append((index, self._now_ms()))
        if node not in self._unapplied:
            self._unapplied[node] = deque()
        owed = self._unapplied[node]
        if not owed or owed[-1][0] != index:
            owed.append((index, []))
        return owed[-1][1]

    def waiting(self, is_done: IsDone) -> dict[str, int]:
        first: dict[str, int] = {}
        for node, owed in tuple(self._unapplied.items()):
            while owed and is_done(node, owed[0][0]):
                owed.popleft()
            if owed:
                first[node] = owed[0][0]
            else:
                del self._unapplied[node]
        while self._waits and not (first and self._waits[0][0] >= min(first.values())):
            self._wait_seconds.observe((self._now_ms() - self._waits.popleft()[1]) / 1000)
        return first


async def pending_of(node: CacheReplica, keys: Iterable[str]) -> list[list[str] | None]:
    """Queries the leader for the sorted pending nodes of each key. Returns None per key if no leader replies."""
    keys = tuple(keys)
    if not keys:
        return []
    reply = await node.peers.ask_leader(pack(keys))
    return unpack(reply) if reply else [None] * len(keys)
