"""Decides whether a node may serve a read from its own memory (a local hit). See docs/internals/coherence.md.

A *line* is a key with its value. A *holder* is a node that may cache the line. A *fill* is a read that goes through
the Raft log. A local hit is linearizable, although it contacts no other node. It has three conditions:

1. The local state machine lists this node as a holder of the line.
2. The line's version is *released*: no node can serve a value that this entry or an earlier one has replaced. The
   node knows this once its own write or fill has completed (see `grant`). A sharer also uses the released index.
3. This node's read lease is valid by its own clock. The lease is checked after the value is read.

A *sharer* becomes a holder without a fill. It also knows which keys are missing, because a new key waits for it.

Request handlers must not check these conditions themselves. They call `may_serve` and respond with the returned line,
with no `await` in between. `services.cache.local.lines` limits the number of lines that a node may serve.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.events import CURRENT_TOPIC, DROPPED_TOPIC

from ..replica import CacheReplica
from ..replicated.directory import STATES, I, State
from ..replicated.fills import SHARING_TOPIC, SharingEvent
from ..replicated.line import Line, Transition
from ..replicated.sharers import Sharers
from ..replicated.store import TRANSITION_TOPIC, LineStore
from .lines import CACHED_RESPONSE_BYTES_MAX, CACHED_RESPONSES, LocalLine, LocalLines, make_local_lines
from .uses import Uses

#: Maximum number of recently removed keys that a node remembers. Beyond that, it forgets the oldest removal. To be
#: safe, it then assumes that any missing key may have been removed at the time of the forgotten removal.
REMOVED_MAX = 100_000
#: Maximum number of outdated removals that one call forgets, beyond the number that it adds.
FORGOTTEN_PER_CALL_MAX = 100


class Removal(NamedTuple):
    #: `unpaused_ms` when this node applied the removal. The entry's timestamp would be too early, because the entry
    #: may commit much later.
    applied_ms: int
    log_index: int


class Coherence:
    """Tracks the lines that one node may serve locally. `held` stores these lines; None means default limits."""

    def __init__(self, node: CacheReplica, metrics: Metrics, *, held: LocalLines | None = None) -> None:
        self.node_id = node.id
        self._node = node
        self._held = make_local_lines(Settings()) if held is None else held
        self.uses = Uses()
        #: True if this node may read as a sharer.
        self.is_sharing = False
        #: The number of reads that did not need the leader, because this node is a sharer.
        self.shared_reads = 0
        #: The number of writes and removals of lines that this node has applied.
        self.changed_lines = 0
        self._sharers = Sharers()
        #: The removed keys that other nodes may still serve, oldest first. A key is stored as its hash, because it
        #: may be long.
        self._removed: OrderedDict[int, Removal] = OrderedDict()
        #: The assumed removal of every missing key that is not in `_removed`.
        self._all_removed = Removal(node.unpaused_ms(), 0)
        count = metrics.cache_transitions_total
        #: `(old MESI state, new MESI state)` -> the metric that counts this transition.
        self._counters = {(a, b): count.labels(a, b) for a in STATES for b in STATES if a != b}
        metrics.cache_lines.watch(self._lines_by_state)
        node.subscribe(TRANSITION_TOPIC, self.on_transitions)
        node.subscribe(SHARING_TOPIC, self._on_sharers_changed)
        node.subscribe(CURRENT_TOPIC, lambda _: self._update_sharing())
        node.subscribe(DROPPED_TOPIC, self._on_dropped)

    @property
    def store(self) -> LineStore:
        """The state of this node's replica. Installing a snapshot replaces this object."""
        return self._node.machine.inner.store

    def state_of(self, line: Line) -> State:
        return self._sharers.directory_of(line).state_of(self.node_id)

    def may_serve(self, key: str) -> Line | None:
        """Returns the line of `key` if this node may serve it right now, otherwise None."""
        granted = self.hit(key)
        return None if granted is None else granted.line

    def may_serve_all(self, keys: Iterable[str]) -> dict[str, Line] | None:
        """Returns the lines of all keys if this node may serve each of them right now, otherwise None."""
        lines = {}
        for key in keys:
            if (granted := self.hit(key, False)) is None or granted.line is None:
                return None
            lines[key] = granted.line
        return lines if self._node.may_serve_locally() else None

    def hit(self, key: str, checks_lease: bool = True) -> LocalLine | None:
        """Works like `may_serve`, but returns the line together with its pre-encoded responses.

        Only `may_serve_all` clears `checks_lease`, because it checks the lease once, after the last key.
        """
        granted = self._held.find(key)
        if granted is None and (not self.is_sharing or (granted := self._grant_released(key)) is None):
            return None
        store = self._node.machine.inner.store
        line = store.line(key)
        if line is not granted.line or line is None:
            # Lines are immutable, so conditions 1 and 2 need a new check only if the line object was replaced.
            if line is None or line.version != granted.version or self.state_of(line) == I:
                return None
            granted.line = line
            granted.get_answer = granted.read_answer = granted.redis_answer = b""
        if line.expires_at is not None and not store.is_live(line, self._node.cluster_time_ms()):
            # The line has expired by this node's clock estimate. Read through the log, so that the leader decides.
            return None
        if key in store.unsettled or (checks_lease and not self._node.may_serve_locally()):
            return None
        self._held.touch(key)
        if line.touched <= self.uses.horizons[line.category]:
            # Hot path: this is `Uses.record`.
            self.uses.unreported.pop(key, None)
            self.uses.unreported[line.key] = line.touched
        return granted

    def _grant_released(self, key: str) -> LocalLine | None:
        line = self._node.machine.inner.store.line(key)
        if line is None or line.version > self._node.released_index() or self.state_of(line) == I:
            return None
        # Without a lease, the read still needs the leader.
        self.shared_reads += self._node.may_serve_locally()
        self.grant_all((key,), line.version)
        if (granted := self._held.find(key)) is not None:
            granted.line = line
        return granted

    def read_shared(self, keys: Iterable[str]) -> tuple[dict[str, Line | None], int] | None:
        """Reads keys as a sharer. Returns their lines, and the index that must be released before the response.
        A missing key maps to None. Returns None if the read needs the leader."""
        if not self.is_sharing:
            return None
        store, now_ms, index = self.store, self._node.cluster_time_ms(), 0
        lines = {key: store.line(key) for key in keys}
        for key, line in lines.items():
            if line is None and not store.has(key):
                index = max(index, self._last_removal(key).log_index)
            elif line and store.is_live(line, now_ms) and self.state_of(line) != I and key not in store.unsettled:
                index = max(index, line.version)
            else:
                return None
        if not self._node.may_serve_locally():
            return None
        self.uses.record(lines.values())
        return lines, index

    def is_local_miss(self, key: str) -> bool:
        """Returns whether this node may report `key` as missing right now."""
        read = self.read_shared((key,))
        is_miss = read is not None and read[0][key] is None and read[1] <= self._node.released_index()
        self.shared_reads += is_miss
        return is_miss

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
        known_since_ms = self._forget_removals(FORGOTTEN_PER_CALL_MAX)
        return self._last_removal(key).applied_ms <= known_since_ms

    def _forget_removals(self, count_max: int) -> int:
        """Forgets removals that every node with a lease has applied. Returns the latest time of such a removal."""
        known_since_ms = self._node.unpaused_ms() - self._node.removal_unknown_ms()
        for _ in range(min(count_max, len(self._removed))):
            oldest = next(iter(self._removed))
            if self._removed[oldest].applied_ms > known_since_ms:
                break
            del self._removed[oldest]
        return known_since_ms

    def _last_removal(self, key: str) -> Removal:
        return self._removed.get(hash(key), self._all_removed)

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
            is_changed = transition.version_after != transition.version_before
            self.changed_lines += is_changed
            if find_held(transition.key) is not None and (is_changed or transition.after.state_of(self.node_id) == I):
                self._held.drop(transition.key)
            if not transition.version_after:
                removed.append(hash(transition.key))
        if removed:
            self._remember_removed(removed, Removal(self._node.unpaused_ms(), transitions[0].index))

    def _remember_removed(self, hashes: list[int], removal: Removal) -> None:
        removed = self._removed
        # A sharer, or a node that reads no missing key, never calls `is_surely_absent`.
        self._forget_removals(len(hashes) + FORGOTTEN_PER_CALL_MAX)
        for each in hashes:
            removed[each] = removal
            removed.move_to_end(each)
            if len(removed) > REMOVED_MAX:
                self._all_removed = removed.popitem(last=False)[1]

    def _on_sharers_changed(self, changes: SharingEvent) -> None:
        self._load_sharers()
        has_owned = False
        for before, after, lines in changes:
            state = before.state_of(self.node_id)
            if (counter := self._counters.get((state, after.state_of(self.node_id)))) is not None:
                counter.add(lines)
                has_owned |= state != I
        if has_owned:
            # The encoded responses contain the states M and E.
            self._held.forget_responses()

    def _load_sharers(self) -> None:
        self._sharers = self.store.sharers
        self._update_sharing()

    def _update_sharing(self) -> None:
        # Until it is current, a restarted node may lack entries that its previous process reported as applied.
        self.is_sharing = self.node_id in self._sharers.nodes and self._node.is_current

    def _on_dropped(self, _: None) -> None:
        """Keeps reads from looking at the state. They wait until the snapshot is installed."""
        self._held.clear()
        self._sharers, self.is_sharing = self._sharers.without_node(self.node_id), False

    def on_restored(self) -> None:
        """Treats every missing key as just removed, because a snapshot does not show which keys were removed."""
        self._removed.clear()
        self._all_removed = Removal(self._node.unpaused_ms(), self._node.applied_index())
        self._load_sharers()

    def _lines_by_state(self) -> list[tuple[tuple[str], int]]:
        return [((state,), count) for state, count in self.store.count_by_state(self.node_id).items()]
