"""Stores the cache lines (keys with their values) and their indexes: LRU order, deadlines, byte count and tags.

Each line has a *directory*: its *holders* (the nodes that may cache it) and their MESI cache coherence states.
Every change of a line goes through `_write`, `_touch` or `_drop`, which update the indexes and emit a `Transition`
event. Lines are immutable, so a copy of the references is a point-in-time snapshot.

Subclasses add the rules: `eviction` for a full store, and `expiry_and_invalidation` for *dead* lines, which have
expired or have an invalidated tag.
"""

from collections.abc import Iterable, Mapping
from itertools import islice
from math import inf

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.limits import Limits

from .admission import Admission
from .commands import Offsets
from .directory import Directories, State
from .eviction_policies import DEFAULT_POLICY
from .large_commit_state import LargeCommitState
from .limits import LIMITS, TAG_OVERHEAD_BYTES
from .line import Line, Statistics, Transition, Written
from .precomputed import Precomputed
from .subscriptions import Subscriptions
from .tables.checksum_order import ChecksumOrder
from .tables.deadlines import Deadlines, sweep_time_ms
from .tables.fill_leases import FillLease, FillLeases
from .tables.kept_replies import KeptReplies
from .tables.lru_order import RecentLines
from .tables.removals import REMOVALS_SINCE, Removals
from .tables.scripts import Scripts
from .tables.sender_results import SenderResults
from .tables.tags import Tags
from .uploads import Uploads

#: Work budget of one entry, in *line changes* of about 4 us each. Sweeping stops after `SWEEP_LINE_CHANGES_MAX`, and
#: eviction after `LINE_CHANGES_MAX`. The command's own writes count, too, but are never cut short.
#: Before log version 8 (the version of the log format), there is no budget.
SWEEP_LINE_CHANGES_MAX, LINE_CHANGES_MAX = 1_000, 2_500
#: Adding or removing 2 tags costs one line change. 8 tags cost one *work unit*. Work units are counted separately and
#: are not part of the budget. They tell the node when to yield to the event loop or take a snapshot.
TAGS_PER_LINE_CHANGE, TAGS_PER_WORK = 2, 8

#: Event topic: a list of consecutive `Transition`s.
TRANSITION_TOPIC = "cache.line"

#: Event topic: a key whose fill lease (a caller's right to compute the missing value) has ended, for any reason.
LEASE_ENDED_TOPIC = "cache.lease"

#: Event topic: a `FillLease` that was granted. A retried request can be granted the same lease again.
LEASE_GRANTED_TOPIC = "cache.lease_told"

#: Event topic: the token of a fill lease that has expired. `LEASE_ENDED_TOPIC` follows.
LEASE_EXPIRED_TOPIC = "cache.lease_expired"

#: Event topic: a key whose fill lease has a new expiry time.
LEASE_RENEWED_TOPIC = "cache.lease_renewed"


class LineStore:
    """Stores the cache lines and the fill leases of missing keys."""

    #: These two decide how many bytes each line, and each distinct tag, counts against the limit `bytes_max`.
    _lines_class = RecentLines
    _tag_bytes = TAG_OVERHEAD_BYTES

    def __init__(self, **limits: int) -> None:
        """`limits` is only for tests. Real limits come from the log, so that all replicas agree."""
        self.limits = Limits(LIMITS)
        self.limits.set(limits.items())
        self._limit = self.limits.in_force
        self._lines = self._lines_class()
        self._pinned, self.field_deadlines = self._lines.pinned, self._lines.field_deadlines
        self.policy, self.is_policy_set = DEFAULT_POLICY, False
        self._admission = Admission(self._lines.usage)
        #: The first log index of the write for which eviction is making room, or 0. Its lines are evicted last.
        self._spared_from = 0
        #: All keys, sorted by name and by checksum.
        self._keys: SortedSet[str] = SortedSet()
        self.by_checksum = ChecksumOrder()
        #: Evictions and line changes that remain for the current entry. Before log version 8, line changes are
        #: unlimited.
        self._evictable = 0
        self._line_changes_left: float = inf
        #: `_is_spent`: the entry has used up its evictions or line changes. `_net_added`: lines added minus lines
        #: evicted.
        self._is_spent, self._net_added = False, 0
        self._directories = Directories()
        self._deadlines = Deadlines()
        #: `(expires_at, key)` of the locks whose bucket in `_deadlines` came due early, because of an outage.
        self._late_locks: SortedSet[tuple[int, str]] = SortedSet()
        #: The total duration of all outages, and the clocks by which the next one is measured (`SetClocks`).
        self.outages_ms = 0
        self.offsets: dict[str, Offsets] = {}
        self._tags = Tags()
        self._fill_leases = FillLeases()
        self._sender_results = SenderResults()
        self._removals = Removals()
        self._uploads = Uploads()
        self.replies = KeptReplies()
        #: Log index -> key -> the result of its edit. The leader adds and removes these. They are not replicated.
        self.precomputed: dict[int, dict[str, Precomputed]] = {}
        self._set_large(None)
        self.scripts = Scripts()
        self.subscriptions = Subscriptions()
        #: Cluster time of the last entry, milliseconds.
        self._time_ms = 0
        self._evicted = 0
        self._expired = 0

    def _set_large(self, large: LargeCommitState | None) -> None:
        self.large = large
        #: True while the large commit is undecided. Lines are then neither evicted nor swept for their expiry.
        self._is_frozen = large is not None and not large.progress.is_decided
        #: The keys whose line is outdated, because the decided large commit has changed them. Readers must wait.
        self.unsettled: Mapping[str, object] = {} if large is None or self._is_frozen else large.changes

    # Changing lines

    def _row(self, key: str) -> Line | None:
        """Returns the line of `key`, even if it is dead."""
        return self._lines.parts[hash(key) & PART_MASK].get(key) or self._pinned.get(key)

    def _live(self, context: ApplyContext, key: str) -> Line | None:
        """Returns the line of `key`, or None. A dead line is removed and gives None."""
        line = self._lines.parts[hash(key) & PART_MASK].get(key) or self._pinned.get(key)
        if line is None:
            return None
        is_expired = line.expires_at is not None and not self.is_live(line, self._time_ms)
        if is_expired or (line.tags and self._tags.is_dead(line)):
            self._drop_dead(context, line)
            return None
        return line

    def _write(self, context: ApplyContext, written: Iterable[Written], node: str) -> None:
        """Stores these lines, and gives `node` the MESI state M (modified) of each."""
        lines, index, time_ms = self._lines, context.index, context.time_ms
        # A write makes `node` the only holder, whatever the holders were.
        after, transitions = self._directories.empty.after_write(node), []
        for new in written:
            key, tags, expires_at, sweep_at = new.key, new.tags, new.expires_at, None
            old = lines.parts[hash(key) & PART_MASK].get(key) or lines.pinned.get(key)
            if old is None:
                before, version_before = self._directories.empty, 0
                self._keys.add(key)
                self.by_checksum.add(key)
                self._net_added += 1
            else:
                before, version_before = old.directory, old.version
                before.lines -= 1
                if old.expires_at is not None or old.tags:
                    self._unindex(old)
            if expires_at is not None:
                sweep_at = sweep_time_ms(time_ms + self.outages_ms, expires_at + self.outages_ms)
                expires_at += 0 if new.is_lock else self.outages_ms
                self._deadlines.add(key, sweep_at, index)
            if tags:
                tags = self._tags.add(index, key, tags)
                self._spend_on_tags(context, tags)
            line = Line(
                key, new.value, index, index, expires_at, sweep_at, after, tags, new.date_ms, new.is_lock,
                new.category,
            )  # fmt: skip
            lines.put(line, old)
            after.lines += 1
            transitions.append(Transition(key, "write", version_before, index, before, after, index, time_ms))
            if key in self._fill_leases.by_key:
                self._emit(context, transitions)
                transitions = []
                self._end_lease(context, key)
        if transitions:
            self._emit(context, transitions)

    def _touch(self, context: ApplyContext, line: Line, node: str) -> Line:
        """Records that `node` has read the line through the log and is now a holder. Returns the updated line."""
        recent, key, version, before = line, line.key, line.version, line.directory
        after = before.after_fill(node)
        line = replace(line, touched=context.index, directory=after)
        self._lines.put(line, recent)
        if after is not before:
            before.lines -= 1
            after.lines += 1
            self._emit(
                context, [Transition(key, "fill", version, version, before, after, context.index, context.time_ms)]
            )
        return line

    def _drop(self, context: ApplyContext, line: Line, cause: str) -> None:
        """Removes the line from the store. Its MESI state becomes I (invalid) at every node."""
        key, before, after = line.key, line.directory, self._directories.empty
        self._keys.remove(key)
        self.by_checksum.remove(key)
        self._lines.remove(line)
        before.lines -= 1
        if line.expires_at is not None or line.tags:
            self._unindex(line)
            self._spend_on_tags(context, line.tags)
        if context.version >= REMOVALS_SINCE:
            self._removals.add(key, line.version)
        self._emit(context, [Transition(key, cause, line.version, 0, before, after, context.index, context.time_ms)])

    def _drop_dead(self, context: ApplyContext, line: Line) -> None:
        if line.tags and self._tags.is_dead(line):
            self._drop(context, line, "invalidate")
        else:
            self._expired += 1
            self._drop(context, line, "expire")

    def _unindex(self, line: Line) -> None:
        """Removes the line from the indexes of deadlines and tags."""
        if line.sweep_at is not None:
            self._deadlines.remove(line.key, line.sweep_at, line.version)
        elif line.expires_at is not None:
            self._late_locks.remove((line.expires_at, line.key))
        if line.tags:
            self._tags.remove(line)

    def _end_lease(self, context: ApplyContext, key: str) -> None:
        if (lease := self._fill_leases.end(key)) is not None:
            if lease.expires_at <= context.time_ms:
                context.events.append((LEASE_EXPIRED_TOPIC, lease.token))
            context.events.append((LEASE_ENDED_TOPIC, key))

    def _emit(self, context: ApplyContext, transitions: list[Transition]) -> None:
        """Adds the transitions to `context.events`, which may keep the list, and counts their cost."""
        context.work += len(transitions)
        self._line_changes_left -= len(transitions)
        events = context.events
        if events and events[-1][0] is TRANSITION_TOPIC:
            events[-1][1].extend(transitions)
        else:
            events.append((TRANSITION_TOPIC, transitions))

    def _spend_on_tags(self, context: ApplyContext, tags: tuple[str, ...]) -> None:
        context.work += len(tags) // TAGS_PER_WORK
        self._line_changes_left -= len(tags) // TAGS_PER_LINE_CHANGE

    # Queries

    def line(self, key: str) -> Line | None:
        """Returns the line of `key` as of the last applied entry, unless it is missing, expired or invalidated."""
        line = self._lines.parts[hash(key) & PART_MASK].get(key) or self._pinned.get(key)
        if line is None:
            return None
        if line.expires_at is not None and line.expires_at <= self._time_ms + self.outages_ms * (not line.is_lock):
            return None
        if line.tags and self._tags.is_dead(line):
            return None
        return line

    def line_at(self, key: str, time_ms: float = -inf) -> Line | None:
        """Works like `line`, but checks the expiry against the cluster time `time_ms`. By default, ignores it."""
        line = self._lines.parts[hash(key) & PART_MASK].get(key) or self._pinned.get(key)
        if line is None or (line.expires_at is not None and not self.is_live(line, time_ms)):
            return None
        return None if line.tags and self._tags.is_dead(line) else line

    def deadline_of(self, line: Line) -> int | None:
        """Returns the cluster time at which the line expires, or None."""
        return line.expires_at if line.expires_at is None or line.is_lock else line.expires_at - self.outages_ms

    def is_live(self, line: Line, time_ms: float) -> bool:
        """Returns True if the line has not expired at this cluster time. Hot paths inline this check."""
        return line.expires_at is None or line.expires_at > time_ms + self.outages_ms * (not line.is_lock)

    def has_invalidated_lines(self) -> bool:
        """Returns whether lines with an invalidated tag are not freed yet. They have had no `Transition` so far."""
        return bool(self._tags.to_sweep)

    def has(self, key: str) -> bool:
        """Returns whether `key` has a line, even a dead or unsettled one. Their reads must go through the log."""
        return self._row(key) is not None or key in self.unsettled

    def is_pinned(self, key: str) -> bool:
        return key in self._pinned

    def lease_token(self, key: str) -> int | None:
        lease = self.fill_lease(key)
        return None if lease is None else lease.token

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """Returns the first `count` sorted keys that have `prefix` and follow `after`. May include dead lines."""
        return list(islice(self._keys.begins_with(prefix, after), count))

    def count_between(self, first: str, end: str) -> int:
        """Counts the keys from `first` up to `end`. May include dead lines."""
        return self._keys.rank(end) - self._keys.rank(first)

    def expiring(self, database: int, now_ms: int) -> tuple[int, int]:
        """Counts the lines with an expiry in a Redis database, even dead ones. Also returns their mean TTL."""
        return self._lines.expiring.of(database, now_ms, self.outages_ms)

    def fill_lease(self, key: str) -> FillLease | None:
        return self._fill_leases.of(key, self._time_ms)

    @property
    def announced_tags(self) -> Mapping[str, int]:
        """The key tags that running fills have announced."""
        return self._fill_leases.announced

    def filling_keys(self) -> list[str]:
        """Returns the keys that have a fill lease. May include expired leases."""
        return [*self._fill_leases.by_key]

    def fill_leases_of(self, asker: str) -> list[FillLease]:
        """Returns the fill leases that `asker` (the id of a node's process) has now. Scans all leases."""
        return [lease for lease in self._fill_leases.by_key.values() if lease.grant_index_of(asker) is not None]

    def count_by_state(self, node: str) -> dict[State, int]:
        return self._directories.count_by_state(node)

    def statistics(self) -> Statistics:
        tags, leases = len(self._tags), len(self._fill_leases)
        counted_bytes = self._lines.bytes + self._tag_bytes * tags
        return Statistics(self._lines.length, counted_bytes, self._evicted, self._expired, tags, leases)

    def used(self) -> dict[str, int]:
        found = self.statistics()
        leases = found.fill_leases + self._fill_leases.extra_weight
        return {"lines_max": found.lines, "bytes_max": found.bytes, "fill_leases_max": leases}
