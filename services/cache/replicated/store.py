"""The lines of the machine and every view of them: directory, recency, deadlines, bytes, tags.

The rule of this file: every change of a line goes through `_write`, `_touch` or `_drop`, which keep the views
together and tell this node's listeners of the transition through `context.events`.

How it is held: lines are immutable, so that copying the table of references is a point-in-time copy. The
table is in order of last write or fill, oldest first, and eviction takes from that end; local hits never
reach the log and so do not count as use. A line that has expired, or whose tag was invalidated, is gone for every
command from that very moment of the log on; `_sweep` takes its room back a little later, at most
`SWEPT_PER_ENTRY_MAX` at a time, so that a mass expiry or a tag of a million lines does not stop the node. Lines that
must not be evicted stand in a table of their own (`PinnedLines`).

Lines are bounded by number and by bytes. Replicas must agree on what is evicted, so the bounds are limits of the
group (`services.replicated.limits`), not settings of a node. One large value may drive out more small lines than
one entry may evict: later entries go on, and until then the store is over its bound, by `OVER_SHARE` of it and one
entry at most; writes that would make it more are refused (`_is_crowded`).
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from math import inf
from operator import attrgetter
from typing import Any

from mufakat_server.common.large_dict import PART_MASK
from mufakat_server.common.merge_sort import in_order
from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.deadlines import Deadlines, sweep_time_ms
from mufakat_server.services.cache.replicated.directory import Directories, State
from mufakat_server.services.cache.replicated.fill_leases import FillLease, FillLeases
from mufakat_server.services.cache.replicated.last_commits import LastCommits
from mufakat_server.services.cache.replicated.limits import LIMITS, TAG_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.line import (
    Invalidated,
    Line,
    Statistics,
    Transition,
    decode_lines,
    encode_lines,
)
from mufakat_server.services.cache.replicated.long_order import Texts
from mufakat_server.services.cache.replicated.pinned import PinnedLines
from mufakat_server.services.cache.replicated.recency import RecentLines
from mufakat_server.services.cache.replicated.removals import REMOVALS_SINCE, Removals
from mufakat_server.services.cache.replicated.scripts import Scripts
from mufakat_server.services.cache.replicated.tags import Tags
from mufakat_server.services.replicated.limits import Limits
from mufakat_server.services.replicated.versions import BOUNDED_SINCE

#: Lines that have expired, lines whose tag was invalidated, and leases that have ended: so many of each kind one
#: entry sweeps away.
SWEPT_PER_ENTRY_MAX = 1000
#: And so many a command sweeps for each key that it names: more than it leaves behind, and little enough that all who
#: wait for their answers behind the end of a million lines get them in time.
SWEPT_PER_KEY = 16
#: Lines that one entry evicts: no fewer than it can write, so that the number of lines never passes its bound.
EVICTED_PER_ENTRY_MAX = 1000
#: From version 8 of the log on, what one entry does to lines and leases, in steps of some 4 us: it sweeps until the
#: first number, and evicts until the second. What its command writes counts, too, but is never cut off.
SWEEP_STEPS_MAX, STEPS_MAX = 1_000, 2_500
#: So many tags of a line take one step, and so many cost as much as one thing of a turn's work.
TAGS_PER_STEP, TAGS_PER_WORK = 2, 8
#: Lines of a tag that one entry looks at to count them, and from version 8 on: some milliseconds.
COUNTED_PER_ENTRY_MAX, COUNTED_MAX = 10_000, 2_000
#: So many of these looks cost as much as one thing of a turn's work.
COUNTED_PER_WORK = 16
#: The store may be over its bytes by one part in so many, for as long as earlier entries' evictions are under way.
OVER_SHARE = 16

#: Topic in `context.events` of `Transition`s: a list of those that nothing else came between.
TRANSITION_TOPIC = "cache.line"

#: Topic in `context.events` of every `Invalidated`.
INVALIDATED_TOPIC = "cache.tag"

#: Topic in `context.events` of each key whose lease to fill has ended, whatever ended it.
LEASE_ENDED_TOPIC = "cache.lease"

#: Topic in `context.events` of each `FillLease` that an entry tells somebody of, for the first time or again.
LEASE_TOLD_TOPIC = "cache.lease_told"

_LEASE_TABLES = frozenset({"lease", "invalidated", "forgotten"})


class LineStore:
    """Lines, and the leases to fill those that are absent."""

    #: What a line counts for against the bytes that the store may hold, and what each different tag does.
    _bytes_of: Callable[[Line], int] = staticmethod(attrgetter("counted_bytes"))
    _tag_bytes = TAG_OVERHEAD_BYTES

    def __init__(self, **limits: int) -> None:
        """Limits are set here by tests only: every node of a group must have the same."""
        self.limits = Limits(LIMITS)
        self.limits.set(limits.items())
        self._limit = self.limits.in_force
        #: All but the pinned.
        self._lines = RecentLines()
        self._pinned = PinnedLines()
        #: The same keys in order.
        self._keys: SortedSet[str] = SortedSet()
        #: Lines that the present entry may still evict, and steps that it may still take. Before version 8 of the log
        #: there was no limit to these.
        self._evictable = 0
        self._steps_left: float = inf
        #: Whether it has used up one of them, and how many lines it has added without evicting others for them.
        self._is_spent, self._owed = False, 0
        self._directories = Directories()
        self._deadlines = Deadlines()
        self._tags = Tags()
        self._fill_leases = FillLeases()
        self._last_commits = LastCommits()
        self._removals = Removals()
        self.scripts = Scripts()
        #: Sum of `_bytes_of` over all lines.
        self._bytes = 0
        #: Cluster time of the last entry, milliseconds.
        self._time_ms = 0
        self._evicted = 0
        self._expired = 0

    # Time

    def next_due_ms(self) -> int | None:
        """Cluster time of the next sweep; None where there is nothing to sweep, now or later."""
        if self._tags.to_sweep or self._is_over():
            return self._time_ms
        lines, leases = self._deadlines.next_due_ms(), self._fill_leases.deadlines.next_due_ms()
        if lines is None or leases is None:
            return leases if lines is None else lines
        return min(lines, leases)

    def _sweep(self, context: ApplyContext, keys: int) -> None:
        """Let cluster time reach the entry's, and take back the room of what is gone by then, as much as an entry
        that names so many keys may; what is left is due at once."""
        assert context.time_ms >= self._time_ms, "cluster time ran backward"
        self._time_ms = context.time_ms
        self._steps_left = STEPS_MAX if context.version >= BOUNDED_SINCE else inf
        most = min(SWEPT_PER_ENTRY_MAX, SWEPT_PER_KEY * keys)
        # Most entries find nothing to sweep: each kind is asked first.
        lines_due, leases_due = self._deadlines.times, self._fill_leases.deadlines.times
        if lines_due and lines_due[0] <= context.time_ms:
            self._sweep_expired(context, most)
        if self._tags.to_sweep:
            self._sweep_dead(context, most)
        if leases_due and leases_due[0] <= context.time_ms:
            self._sweep_leases(context, most)
        self._evictable, self._owed, self._is_spent = EVICTED_PER_ENTRY_MAX, 0, False
        if self._is_over():
            self._evict(context)

    def _sweep_expired(self, context: ApplyContext, most: int) -> None:
        for _ in range(most):
            key = self._deadlines.pop_due(context.time_ms) if self._may_sweep() else None
            if key is None:
                return
            self._drop_gone(context, self._lines.get(key) or self._pinned.by_key[key])

    def _sweep_leases(self, context: ApplyContext, most: int) -> None:
        for _ in range(most):
            key = self._fill_leases.pop_due(context.time_ms) if self._may_sweep() else None
            if key is None:
                return
            self._steps_left -= 1
            context.events.append((LEASE_ENDED_TOPIC, key))

    def _sweep_dead(self, context: ApplyContext, most: int) -> None:
        for _ in range(most):
            key = self._tags.pop_dead() if self._may_sweep() else None
            if key is None:
                return
            self._drop_gone(context, self._lines.get(key) or self._pinned.by_key[key])

    def _may_sweep(self) -> bool:
        return self._steps_left > STEPS_MAX - SWEEP_STEPS_MAX

    # Changing one line

    def _row(self, key: str) -> Line | None:
        """The line, gone or not."""
        return self._lines.get(key) or self._pinned.by_key.get(key)

    def _live(self, context: ApplyContext, key: str) -> Line | None:
        """The line, unless it is gone by this entry's time and place: then it goes now."""
        line = self._lines.parts[hash(key) & PART_MASK].get(key) or self._pinned.by_key.get(key)
        if line is None:
            return None
        is_expired = line.expires_at is not None and line.expires_at <= self._time_ms
        if is_expired or (line.tags and self._tags.is_dead(line)):
            self._drop_gone(context, line)
            return None
        return line

    def _write(
        self,
        context: ApplyContext,
        line: Line | None,
        key: str,
        value: bytes,
        node: str,
        expires_at: int | None,
        tags: tuple[str, ...] = (),
        *,
        is_pinned: bool = False,
    ) -> None:
        """Put `value` in the place of `line` (None where the key is absent); `node` becomes its owner."""
        recent = None if key in self._pinned.by_key else line
        if line is None:
            before, version_before = self._directories.empty, 0
            self._keys.add(key)
            self._owed += 1
        else:
            before, version_before = line.directory, line.version
            self._take_out(line)
        after = before.after_write(node)
        sweep_at = None
        if expires_at is not None:
            sweep_at = sweep_time_ms(self._time_ms, expires_at)
            self._deadlines.add(key, sweep_at, context.index)
        index = context.index
        if tags:
            tags = self._tags.add(index, key, tags)
        written = Line(key, value, index, index, expires_at, sweep_at, after, tags)
        if not is_pinned:
            self._lines.put(written, recent)
        else:
            if recent is not None:
                self._lines.remove(recent)
            self._pinned.add(written)
        after.lines += 1
        if line is None or tags or line.tags:
            self._bytes += self._bytes_of(written) - (0 if line is None else self._bytes_of(line))
        else:
            # Its key counts the same.
            self._bytes += len(value) - len(line.value)
        self._tell(
            context, Transition(key, "write", version_before, index, before, after, index, context.time_ms), len(tags)
        )
        if key in self._fill_leases.by_key:
            self._end_lease(context, key)

    def _touch(self, context: ApplyContext, line: Line, node: str) -> Line:
        """`node` reads the line. Returns the line as it is afterwards."""
        recent, key, version, before = line, line.key, line.version, line.directory
        after = before.after_fill(node)
        line = Line(key, line.value, version, context.index, line.expires_at, line.sweep_at, after, line.tags)
        if key in self._pinned.by_key:
            self._pinned.by_key[key] = line
        else:
            self._lines.put(line, recent)
        if after is not before:
            before.lines -= 1
            after.lines += 1
            self._tell(
                context, Transition(key, "fill", version, version, before, after, context.index, context.time_ms)
            )
        return line

    def _drop(self, context: ApplyContext, line: Line, cause: str) -> None:
        """Remove the line from every view: it is I everywhere."""
        key, before, after = line.key, line.directory, self._directories.empty
        self._keys.remove(key)
        if key not in self._pinned.by_key:
            self._lines.remove(line)
        self._take_out(line)
        self._bytes -= self._bytes_of(line)
        if context.version >= REMOVALS_SINCE:
            self._removals.add(key, line.version)
        self._tell(
            context,
            Transition(key, cause, line.version, 0, before, after, context.index, context.time_ms),
            len(line.tags),
        )

    def _drop_gone(self, context: ApplyContext, line: Line) -> None:
        """Remove a line that has expired or whose tag was invalidated."""
        if line.tags and self._tags.is_dead(line):
            self._drop(context, line, "invalidate")
        else:
            self._expired += 1
            self._drop(context, line, "expire")

    def _take_out(self, line: Line) -> None:
        """Out of every view but the recent lines, the names and the bytes."""
        if line.key in self._pinned.by_key:
            self._pinned.remove(line.key)
        line.directory.lines -= 1
        if line.sweep_at is not None:
            self._deadlines.remove(line.key, line.sweep_at, line.version)
        if line.tags:
            self._tags.remove(line)

    def _invalidate(self, context: ApplyContext, tag: str, *, exact: bool) -> int:
        """Every line that carries `tag` is gone from here on. Returns how many those were (`_count`)."""
        keys = self._tags.keys_of(tag)
        lines = self._count(context, keys, exact=exact)
        holders = self._holders(keys)
        self._tags.invalidate(tag, context.index)
        self._fill_leases.on_invalidated(tag, context.index)
        # Also where none is left: somebody may still serve one that was replaced or removed just before.
        context.events.append((INVALIDATED_TOPIC, Invalidated(tag, context.index, holders, lines)))
        self._sweep_dead(context, SWEPT_PER_ENTRY_MAX)
        return lines

    def _count(self, context: ApplyContext, keys: Texts, *, exact: bool) -> int:
        """How many lines have these keys. With `exact`, those that are gone and not swept yet do not count, unless
        there are too many to look at each."""
        counted_max = COUNTED_MAX if context.version >= BOUNDED_SINCE else COUNTED_PER_ENTRY_MAX
        if not exact or len(keys) > counted_max:
            return len(keys)
        context.spend(len(keys) // COUNTED_PER_WORK)
        return sum(self.line(key) is not None for key in keys)

    def _holders(self, keys: Texts) -> tuple[str, ...]:
        """The nodes that may hold one of these lines: where there are too many to look at each, all that hold any."""
        if len(keys) > COUNTED_MAX:
            directories = {each for each in self._directories if each.lines}
        else:
            directories = {line.directory for line in map(self._row, keys) if line is not None}
        return tuple(sorted({node for each in directories for node, _ in each.holders}))

    def _end_lease(self, context: ApplyContext, key: str) -> None:
        if self._fill_leases.end(key):
            context.events.append((LEASE_ENDED_TOPIC, key))

    def _evict(self, context: ApplyContext) -> None:
        """Drop the least recently written or filled lines until the bounds hold, as many as one entry may, but never
        the newest, nor a pinned one. Whatever steps it takes, they are no fewer than the entry has added: else a few
        clients who write much would leave no room for anybody."""
        while self._is_over():
            self._is_spent = not self._evictable or self._steps_left <= 0
            if not self._evictable or (self._is_spent and self._owed <= 0):
                return
            self._evictable -= 1
            self._evicted += 1
            self._owed -= 1
            self._drop(context, self._lines.first(), "evict")

    def _is_over(self, spare_bytes: int = 0, spare_lines: int = 0) -> bool:
        """Whether a line must go, where so much more than the bounds is let pass."""
        evictable, limit = self._lines.length, self._limit
        count = evictable + len(self._pinned.by_key)
        counted_bytes = self._bytes + self._tag_bytes * self._tags.live_count
        is_over = counted_bytes > limit["bytes_max"] + spare_bytes or count > limit["lines_max"] + spare_lines
        return is_over and evictable > 1

    def _is_crowded(self) -> bool:
        """Whether evictions are so far behind that no more may be written. To be asked if `_is_spent`."""
        # Before version 8 of the log an entry evicted as many lines as it could write.
        spare_lines = 0 if self._steps_left == inf else self._limit["lines_max"] // OVER_SHARE
        return self._is_over(self._limit["bytes_max"] // OVER_SHARE, spare_lines)

    def _tell(self, context: ApplyContext, transition: Transition, tags: int = 0) -> None:
        """Tell this node's listeners, in order with all else that they hear. `tags`: how many came or went, too."""
        context.work += 1 + tags // TAGS_PER_WORK
        self._steps_left -= 1 + tags // TAGS_PER_STEP
        events = context.events
        if events and events[-1][0] is TRANSITION_TOPIC:
            events[-1][1].append(transition)
        else:
            events.append((TRANSITION_TOPIC, [transition]))

    # Looking

    def line(self, key: str) -> Line | None:
        """The row of `key` as of the last applied entry; None where it is absent, expired or invalidated by then."""
        line = self._lines.get(key)
        if line is None:
            line = self._pinned.by_key.get(key)
            if line is None:
                return None
        if line.expires_at is not None and line.expires_at <= self._time_ms:
            return None
        if line.tags and self._tags.is_dead(line):
            return None
        return line

    def has(self, key: str) -> bool:
        """Whether a line of `key` is there, gone or not: if so, only the log can tell what a read gets."""
        return self._row(key) is not None

    def lease_token(self, key: str) -> int | None:
        """The token of the lease to fill `key`; None where nobody has it."""
        lease = self.fill_lease(key)
        return None if lease is None else lease.token

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """The first `count` keys in order that begin with `prefix` and come after `after`. One that is gone may be
        among them as long as no entry has swept it."""
        return list(islice(self._keys.begins_with(prefix, after), count))

    def fill_lease(self, key: str) -> FillLease | None:
        """The lease to fill `key`; None where nobody has it."""
        return self._fill_leases.of(key, self._time_ms)

    def fill_leases_of(self, asker: str) -> list[FillLease]:
        """The leases that this boot of a node was told and has not given back; looks at all of them."""
        return [lease for lease in self._fill_leases.by_key.values() if lease.told_to(asker) is not None]

    def census(self, node: str) -> dict[State, int]:
        """Lines by their state at `node`."""
        return self._directories.census(node)

    def statistics(self) -> Statistics:
        tags, leases = len(self._tags), len(self._fill_leases)
        counted_bytes = self._bytes + self._tag_bytes * tags
        lines = len(self._lines) + len(self._pinned.by_key)
        return Statistics(lines, counted_bytes, self._evicted, self._expired, tags, leases)

    def used(self) -> dict[str, int]:
        """How much of the limits is taken."""
        found = self.statistics()
        return {"lines_max": found.lines, "bytes_max": found.bytes, "fill_leases_max": found.fill_leases}

    # Snapshots

    def snapshot(self) -> Iterator[list[Any]]:
        """Copy the table of references now; the iterator then encodes it row by row."""
        directories = sorted((d for d in self._directories if d.lines), key=lambda d: d.holders)
        lines, pinned = self._lines.values(), list(self._pinned.by_key.values())
        head: list[list[Any]] = [["machine", self._time_ms, self._evicted, self._expired]]
        head += [["dead", tag, index] for tag, index in self._tags.dead()]
        kept = chain(self._last_commits.rows(), self._removals.rows(), self.scripts.rows(), self._fill_leases.rows())
        return chain(head, kept, encode_lines(directories, lines, pinned))

    def restore(self, records: Iterable[list[Any]]) -> None:
        """Fill an empty store with what `snapshot` gave."""
        records = iter(records)
        table, self._time_ms, self._evicted, self._expired = next(records, (None, 0, 0, 0))
        if table != "machine":
            raise ValueError(f"a cache snapshot begins with the table 'machine', not {table!r}")
        dead: list[tuple[str, int]] = []
        lines: list[Line] = []
        for line, is_pinned in decode_lines(self._without_head(records, dead), self._directories):
            if is_pinned:
                self._pinned.add(line)
            else:
                lines.append(line)
            self._keys.add(line.key)
            line.directory.lines += 1
            self._bytes += self._bytes_of(line)
        self._restore_orders(lines, dead)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """Nothing to do: versions and tokens are log indexes, and those are skipped already."""

    def _without_head(self, records: Iterator[list[Any]], dead: list[tuple[str, int]]) -> Iterator[list[Any]]:
        """The rows of lines; the others are taken in on the way."""
        for record in records:
            if record[0] == "dead":
                dead.append((record[1], record[2]))
            elif record[0] in _LEASE_TABLES:
                self._fill_leases.restore_row(record)
            elif record[0] == "commit":
                self._last_commits.restore_row(record)
            elif record[0] == "removals":
                self._removals.restore_row(record)
            elif record[0] == "script":
                self.scripts.load(record[1])
            else:
                yield record

    def _restore_orders(self, lines: list[Line], dead: list[tuple[str, int]]) -> None:
        """Find the recency order, the deadlines and the tags out again from the lines, of which `lines` are not
        pinned. One entry handles its keys in sorted order, so the index and then the key tell who came first."""
        for line in in_order(lines, key=lambda line: (line.touched, line.key)):
            self._lines.put(line, None)
        lines += self._pinned.by_key.values()
        tagged = []
        due = [line for line in lines if line.sweep_at is not None or line.tags]
        for line in in_order(due, key=lambda line: (line.version, line.key)):
            if line.sweep_at is not None:
                self._deadlines.add(line.key, line.sweep_at, line.version)
            if line.tags:
                tagged.append(line)
        self._tags.restore(dead, tagged)
