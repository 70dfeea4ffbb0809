"""Decides whether a node may serve a read from its own memory (a local hit). See docs/coherence.md.

A *line* is a key with its value. A *holder* is a node that may cache the line. A *fill* is a read that goes through
the Raft log. A local hit is linearizable, although it contacts no other node. It has three conditions:

1. The local state machine lists this node as a holder of the line.
2. This node itself wrote or filled exactly this version, and that command has completed (see `grant`). The leader
   delays the completion until no node can serve a value that this entry or an earlier entry has replaced.
3. This node's read lease is valid by its own clock. The lease is checked after the value is read.

Request handlers must not check these conditions themselves. They call `may_serve` and respond with the returned line,
with no `await` in between. `services.cache.local.lines` limits the number of lines that a node may serve.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.hooks import DROPPED_TOPIC
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.directory import STATES, I
from ..replicated.line import Line, Transition
from ..replicated.machine import CacheMachine
from ..replicated.store import TRANSITION_TOPIC, LineStore
from .lines import CACHED_RESPONSE_BYTES_MAX, CACHED_RESPONSES, LocalLine, LocalLines, make_local_lines

#: Maximum number of recently removed keys that a node remembers. Beyond that, it forgets the oldest removal. To be
#: safe, it then assumes that any missing key may have been removed at the time of the forgotten removal.
REMOVED_MAX = 100_000
#: Maximum number of outdated removals that one call of `is_surely_absent` forgets.
FORGOTTEN_PER_CALL_MAX = 100


class Coherence:
    """Tracks the lines that one node may serve locally. `held` stores these lines; None means default limits."""

    def __init__(self, node: Replica[CacheMachine], metrics: Metrics, *, held: LocalLines | None = None) -> None:
        self.node_id = node.id
        self._node = node
        self._held = make_local_lines(Settings()) if held is None else held
        #: Removed key -> `unpaused_ms` when this node applied the removal, oldest first. Other nodes may serve the
        #: key for a while after that. The entry's timestamp would be too early: the entry may commit much later.
        #: A key is stored as its hash, because it may be long.
        self._removed: OrderedDict[int, int] = OrderedDict()
        #: Every missing key that is not in `_removed` counts as removed at this time.
        self._all_removed_ms = node.unpaused_ms()
        count = metrics.cache_transitions_total
        #: `(old MESI state, new MESI state)` -> the metric that counts this transition.
        self._counters = {(a, b): count.labels(a, b) for a in STATES for b in STATES if a != b}
        metrics.cache_lines.watch(self._lines_by_state)
        node.subscribe(TRANSITION_TOPIC, self.on_transitions)
        # Without a local line, a read does not look at the state, but waits until the snapshot is installed.
        node.subscribe(DROPPED_TOPIC, lambda _: self._held.clear())

    @property
    def store(self) -> LineStore:
        """The state of this node's replica. Installing a snapshot replaces this object."""
        return self._node.machine.inner.store

    def may_serve(self, key: str) -> Line | None:
        """Returns the line of `key` if this node may serve it right now, otherwise None."""
        granted = self.hit(key)
        return None if granted is None else granted.line

    def hit(self, key: str) -> LocalLine | None:
        """Works like `may_serve`, but returns the line together with its pre-encoded responses."""
        granted = self._held.find(key)
        if granted is None:
            return None
        store = self._node.machine.inner.store
        line = store.line(key)
        if line is not granted.line or line is None:
            # Lines are immutable, so conditions 1 and 2 need a new check only if the line object was replaced.
            if line is None or line.version != granted.version or line.directory.state_of(self.node_id) == I:
                return None
            granted.line = line
            granted.get_answer = granted.read_answer = granted.redis_answer = b""
        if line.expires_at is not None and not store.is_live(line, self._node.cluster_time_ms()):
            # The line has expired by this node's clock estimate. Read through the log, so that the leader decides.
            return None
        if key in store.unsettled or not self._node.may_serve_locally():
            return None
        self._held.touch(key)
        return granted

    def grant(self, key: str, version: int) -> None:
        """Lets this node serve `version` of `key`. Call this when the node's own write or fill has completed."""
        self.grant_all((key,), version)

    def grant_all(self, keys: Iterable[str], version: int) -> None:
        if not self._node.machine.has_state:
            return
        find, held = self._node.machine.inner.store.line, self._held
        for key in keys:
            line = find(key)
            if line is None or line.version != version:
                continue
            size = len(line.value)
            responses = CACHED_RESPONSES * (size if size < CACHED_RESPONSE_BYTES_MAX else CACHED_RESPONSE_BYTES_MAX)
            # Do not count a collection (such as a list). It is not copied, and it may exceed the whole size limit.
            uncounted = 0 if isinstance(line.value, bytes) else size
            held.put(key, LocalLine(version, line.counted_bytes - uncounted + responses))

    def is_surely_absent(self, key: str) -> bool:
        """Returns whether a miss on `key` may be reported without a log entry. Call this after a ReadIndex round.

        After a removal, another node may still serve the old value until its read lease ends. While that is possible,
        a read must go through the log. The leader then delays the response until no node serves the old value.
        """
        if self.store.has(key):
            return False
        known_since_ms = self._node.unpaused_ms() - self._node.removal_unknown_ms()
        for _ in range(min(FORGOTTEN_PER_CALL_MAX, len(self._removed))):
            oldest = next(iter(self._removed))
            if self._removed[oldest] > known_since_ms:
                break
            del self._removed[oldest]
        return max(self._all_removed_ms, self._removed.get(hash(key), known_since_ms)) <= known_since_ms

    def on_transitions(self, transitions: Sequence[Transition]) -> None:
        """Updates the metrics, local lines and recent removals after this node has applied an entry."""
        find_held, before, after, counter, removed = self._held.find, None, None, None, []
        for transition in transitions:
            if transition.before is not transition.after:
                # Consecutive lines usually have the same holders.
                if transition.before is not before or transition.after is not after:
                    before, after = transition.before, transition.after
                    counter = self._counters.get((before.state_of(self.node_id), after.state_of(self.node_id)))
                if counter is not None:
                    counter.add()
            if find_held(transition.key) is not None and (
                transition.version_after != transition.version_before or transition.after.state_of(self.node_id) == I
            ):
                self._held.drop(transition.key)
            if not transition.version_after:
                removed.append(hash(transition.key))
        if removed:
            self._remember_removed(removed)

    def _remember_removed(self, hashes: list[int]) -> None:
        removed, now_ms = self._removed, self._node.unpaused_ms()
        for each in hashes:
            removed[each] = now_ms
            removed.move_to_end(each)
            if len(removed) > REMOVED_MAX:
                self._all_removed_ms = max(self._all_removed_ms, removed.popitem(last=False)[1])

    def on_restored(self) -> None:
        """Treats every missing key as just removed, because a snapshot does not show which keys were removed."""
        self._all_removed_ms = self._node.unpaused_ms()

    def _lines_by_state(self) -> list[tuple[tuple[str], int]]:
        return [((state,), count) for state, count in self.store.count_by_state(self.node_id).items()]
