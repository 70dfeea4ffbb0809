"""Stores the cache lines (keys with their values) and their indexes: LRU order, deadlines, byte count and tags.

Each line has a *directory*: its *holders* (the nodes that may cache it) and their MESI cache coherence states.
Every change of a line goes through `_write`, `_touch` or `_drop`, which update the indexes and emit a `Transition`
event. Lines are immutable, so a copy of the references is a point-in-time snapshot.

Eviction removes the least recently used line. Only a write or a *fill* (a read through the Raft log) counts as use.
A read that a node serves from its own memory does not. The policy decides which lines may go (`eviction_policies`).

A line is dead as soon as it expires or one of its tags is invalidated, and no later command sees it. `_sweep` frees
dead lines later, at most `SWEPT_PER_ENTRY_MAX` at a time, so that a million dead lines do not block the node.

The store is limited by line count and by bytes. Replicas must evict the same lines, so these limits are replicated
(`services.base.replicated.limits`). One log entry evicts only a limited number of lines. If that does not make enough
room for a large value, later entries continue the eviction. Meanwhile, new writes are rejected if the store is more
than 1/16 above its line limit or its byte limit.
"""

from collections.abc import Iterable, Mapping
from itertools import islice
from math import inf
from typing import Any

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.limits import Limits
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from .admission import Admission
from .commands import BeginLarge, Offsets
from .directory import Directories, Directory, State
from .eviction_policies import DEFAULT_POLICY, PERMANENT_CATEGORIES
from .large_commit_state import LargeCommitState, Written
from .limits import LIMITS, TAG_OVERHEAD_BYTES
from .line import Invalidated, Line, Statistics, Transition
from .precomputed import Precomputed
from .subscriptions import Subscriptions
from .tables.checksum_order import ChecksumOrder
from .tables.chunked_dict import KeySet
from .tables.deadlines import Deadlines, sweep_time_ms
from .tables.fill_leases import FillLease, FillLeases
from .tables.kept_replies import KeptReplies
from .tables.lru_order import RecentLines
from .tables.removals import REMOVALS_SINCE, Removals
from .tables.scripts import Scripts
from .tables.sender_results import SenderResults
from .tables.tags import Tags
from .uploads import Uploads
from .used_names import count_keys

#: A sweep frees at most this many of each: expired lines, invalidated lines, expired leases to compute a value.
SWEPT_PER_ENTRY_MAX = 1000
#: A command sweeps this many items for each of its keys. It thus frees items faster than it adds them, and still
#: responds quickly after a million lines have expired.
SWEPT_PER_KEY = 16
#: Maximum evictions per entry. No entry writes more lines than this, so an entry can evict as many lines as it adds.
EVICTED_PER_ENTRY_MAX = 1000
#: Work budget of one entry, in *line changes* of about 4 us each. Sweeping stops after
#: `SWEEP_LINE_CHANGES_MAX`, and eviction after `LINE_CHANGES_MAX`. The command's own writes count, too, but are never
#: cut short. Before log version 8 (the version of the log format), there is no budget.
SWEEP_LINE_CHANGES_MAX, LINE_CHANGES_MAX = 1_000, 2_500
#: Adding or removing 2 tags costs one line change. 8 tags cost one *work unit*. Work units are counted separately and
#: are not part of the budget. They tell the node when to yield to the event loop or take a snapshot.
TAGS_PER_LINE_CHANGE, TAGS_PER_WORK = 2, 8
#: A tag invalidation reports how many lines it affected. This count is exact only up to `COUNTED_MAX` lines (a few
#: ms of work). Before log version 8, the limit is `COUNTED_PER_ENTRY_MAX`.
COUNTED_PER_ENTRY_MAX, COUNTED_MAX = 10_000, 2_000
#: Inspecting this many lines costs one work unit.
COUNTED_PER_WORK = 16
#: While eviction is behind, the store may exceed each limit by `limit // OVERSHOOT_DIVISOR`.
OVERSHOOT_DIVISOR = 16

#: Event topic: a list of consecutive `Transition`s.
TRANSITION_TOPIC = "cache.line"

#: Event topic: an `Invalidated`.
INVALIDATED_TOPIC = "cache.tag"

#: Event topic: a key whose fill lease (a caller's right to compute the missing value) has ended, for any reason.
LEASE_ENDED_TOPIC = "cache.lease"

#: Event topic: a `FillLease` that was granted. A retried request can be granted the same lease again.
LEASE_GRANTED_TOPIC = "cache.lease_told"

#: Event topic: the default policy has evicted a string that a Redis client wrote without an expiry.
PERMANENT_EVICTED_TOPIC = "cache.permanent_evicted"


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

    # Sweeping

    def next_due_ms(self) -> int | None:
        if self._is_frozen:
            return self._fill_leases.deadlines.next_due_ms()
        if self._tags.to_sweep or self._is_over():
            return self._time_ms
        lines, leases = self._deadlines.next_due_ms(), self._fill_leases.deadlines.next_due_ms()
        if lines is not None:
            lines -= self.outages_ms
        if self.outages_ms and (lock := self._late_locks.first()) is not None:
            lines = lock[0] if lines is None else min(lines, lock[0])
        if self._uploads.by_name:
            return min(each for each in (lines, leases, self._uploads.next_due_ms()) if each is not None)
        if lines is None or leases is None:
            return leases if lines is None else lines
        return min(lines, leases)

    def _sweep(self, context: ApplyContext, command: Any) -> None:
        """Advances cluster time to the entry's time, and frees dead lines and expired leases.

        The amount of work depends on the entry's command, which may be None. If work remains, `next_due_ms`
        reports it as due immediately.
        """
        assert context.time_ms >= self._time_ms, "cluster time ran backward"
        self._time_ms = context.time_ms
        self._line_changes_left = LINE_CHANGES_MAX if context.version >= BOUNDED_SINCE else inf
        # Most entries have nothing to sweep, so check before each call.
        lines_due, leases_due = self._deadlines.times, self._fill_leases.deadlines.times
        if (lines_due and lines_due[0] <= self._time_ms + self.outages_ms) or (self.outages_ms and self._late_locks):
            self._sweep_expired(context, _swept_max(command))
        if self._tags.to_sweep:
            self._sweep_dead(context, _swept_max(command))
        if leases_due and leases_due[0] <= context.time_ms:
            self._sweep_leases(context, _swept_max(command))
        self._evictable, self._net_added, self._is_spent = 0 if self._is_frozen else EVICTED_PER_ENTRY_MAX, 0, False
        if self._is_over():
            self._evict(context)
        elif self._spared_from and not self.unsettled:
            self._spared_from = 0

    def _sweep_expired(self, context: ApplyContext, items_max: int) -> None:
        for _ in range(items_max):
            key = self._next_due_key() if self._may_sweep() and not self._is_frozen else None
            if key is None:
                return
            line = self._lines[key]
            if line.is_lock and line.expires_at is not None and line.expires_at > self._time_ms:
                self._pinned[key] = replace(line, sweep_at=None)
                self._late_locks.add((line.expires_at, key))
                self._line_changes_left -= 1
                context.work += 1
            elif isinstance(self.unsettled.get(key), Written):
                # The large commit has replaced this line in time, so clients must not be told that it has expired.
                self._drop(context, line, "move")
            else:
                self._drop_dead(context, line)

    def _next_due_key(self) -> str | None:
        if self.outages_ms and (lock := self._late_locks.first()) is not None and lock[0] <= self._time_ms:
            return lock[1]
        return self._deadlines.pop_due(self._time_ms + self.outages_ms)

    def _sweep_leases(self, context: ApplyContext, items_max: int) -> None:
        for _ in range(items_max):
            key = self._fill_leases.pop_due(context.time_ms) if self._may_sweep() else None
            if key is None:
                return
            self._line_changes_left -= 1
            context.events.append((LEASE_ENDED_TOPIC, key))

    def _sweep_dead(self, context: ApplyContext, items_max: int) -> None:
        for _ in range(items_max):
            key = self._tags.pop_dead() if self._may_sweep() else None
            if key is None:
                return
            self._drop_dead(context, self._lines[key])

    def _may_sweep(self) -> bool:
        return self._line_changes_left > LINE_CHANGES_MAX - SWEEP_LINE_CHANGES_MAX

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

    def _invalidate(self, context: ApplyContext, tag: str, *, exact: bool) -> int:
        """Marks all lines with `tag` as dead. Returns their number (see `_count`)."""
        self._fill_leases.on_invalidated(tag, context.index)
        return self._invalidate_lines(context, [tag], exact=exact)[0]

    def _invalidate_lines(self, context: ApplyContext, tags: list[str], *, exact: bool) -> list[int]:
        """Marks the lines of each tag as dead, frees some of them, and returns their number for each tag."""
        counts, inspected = [], 0
        all_holders = _holders(each for each in self._directories if each.lines)
        for tag in tags:
            keys = self._tags.keys_of(tag)
            lines = self._count(context, keys, exact=exact and inspected <= COUNTED_MAX)
            inspected += len(keys)
            holders = all_holders
            if inspected <= COUNTED_MAX:
                holders = _holders(line.directory for line in map(self._row, keys) if line is not None)
            self._tags.invalidate(tag, context.index)
            # The event makes the leader delay the response while a node may still serve a line with this tag.
            context.events.append((INVALIDATED_TOPIC, Invalidated(tag, context.index, holders, lines)))
            counts.append(lines)
        self._sweep_dead(context, SWEPT_PER_ENTRY_MAX)
        return counts

    def _count(self, context: ApplyContext, keys: KeySet, *, exact: bool) -> int:
        """Returns the number of `keys`. With `exact`, leaves out dead lines if there are few enough keys to check."""
        counted_max = COUNTED_MAX if context.version >= BOUNDED_SINCE else COUNTED_PER_ENTRY_MAX
        if not exact or len(keys) > counted_max:
            return len(keys)
        context.spend(len(keys) // COUNTED_PER_WORK)
        return sum(self.line(key) is not None for key in keys)

    def _end_lease(self, context: ApplyContext, key: str) -> None:
        if self._fill_leases.end(key):
            context.events.append((LEASE_ENDED_TOPIC, key))

    def _evict(self, context: ApplyContext) -> None:
        """Evicts lines in LRU order until the store is within its limits or the entry's budget is used up.

        Never evicts the last line that is evictable. An entry that has no line changes left still evicts as many
        lines as it added. Otherwise a few clients whose writes use up all line changes could overfill the store, and
        the writes of all other clients would be rejected.
        """
        while self._is_over():
            self._is_spent = not self._evictable or self._line_changes_left <= 0
            if not self._evictable or (self._is_spent and self._net_added <= 0):
                return
            self._evictable -= 1
            self._evicted += 1
            self._net_added -= 1
            line = self._lines.next_to_evict(self.policy, self._spared_from)
            self._drop(context, line, "evict")
            if line.category in PERMANENT_CATEGORIES and self.policy is DEFAULT_POLICY:
                context.events.append((PERMANENT_EVICTED_TOPIC, None))

    def _is_over(self, spare_bytes: int = 0, spare_lines: int = 0) -> bool:
        """Returns whether the store exceeds a limit by more than the given margin and has a line to evict."""
        count, limit = self._lines.length, self._limit
        if self.large is not None and self.unsettled:
            # The large commit may add its lines before it removes others. That must not cause evictions.
            freed_lines, freed_bytes = self.large.progress.growth.net_freed()
            spare_lines, spare_bytes = spare_lines + freed_lines, spare_bytes + freed_bytes
        counted_bytes = self._lines.bytes + self._tag_bytes * self._tags.live_count
        is_over = counted_bytes > limit["bytes_max"] + spare_bytes or count > limit["lines_max"] + spare_lines
        return is_over and self._lines.count_evictable(self.policy) > 1

    def _is_eviction_behind(self) -> bool:
        """Returns whether the store is so overfull that writes must be rejected. Call this only if `_is_spent`."""
        # With unlimited line changes (before log version 8), eviction keeps up with the line count, so it gets no
        # margin.
        spare_lines = 0 if self._line_changes_left == inf else self._limit["lines_max"] // OVERSHOOT_DIVISOR
        return self._is_over(self._limit["bytes_max"] // OVERSHOOT_DIVISOR, spare_lines)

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


def _swept_max(command: Any) -> int:
    if command is None or isinstance(command, BeginLarge):
        return SWEPT_PER_ENTRY_MAX
    return min(SWEPT_PER_ENTRY_MAX, SWEPT_PER_KEY * count_keys(command))


def _holders(directories: Iterable[Directory]) -> tuple[str, ...]:
    return tuple(sorted({node for each in set(directories) for node, _ in each.holders}))
