"""Expires cache lines (keys with their values) and fill leases, and invalidates the lines of a tag.

A line is dead as soon as it expires or one of its tags is invalidated, and no later command sees it. `_sweep` frees
dead lines later, at most `SWEPT_PER_ENTRY_MAX` at a time, so that a million dead lines do not block the node.
"""

from collections.abc import Iterable
from math import inf
from typing import Any

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from .commands import BeginLarge
from .directory import Directory
from .eviction import EVICTED_PER_ENTRY_MAX, EvictingStore
from .line import Invalidated, Written
from .store import LINE_CHANGES_MAX, SWEEP_LINE_CHANGES_MAX
from .tables.chunked_dict import KeySet
from .used_names import count_keys

#: A sweep frees at most this many of each: expired lines, invalidated lines, expired leases to compute a value.
SWEPT_PER_ENTRY_MAX = 1000
#: A command sweeps this many items for each of its keys. It thus frees items faster than it adds them, and still
#: responds quickly after a million lines have expired.
SWEPT_PER_KEY = 16
#: A tag invalidation reports how many lines it affected. This count is exact only up to `COUNTED_MAX` lines (a few
#: ms of work). Before log version 8, the limit is `COUNTED_PER_ENTRY_MAX`.
COUNTED_PER_ENTRY_MAX, COUNTED_MAX = 10_000, 2_000
#: Inspecting this many lines costs one work unit.
COUNTED_PER_WORK = 16

#: Event topic: an `Invalidated`.
INVALIDATED_TOPIC = "cache.tag"


class SweepingStore(EvictingStore):
    # Sweeping

    def next_due_ms(self) -> int | None:
        if self._is_frozen:
            return self._fill_leases.next_due_ms()
        if self._tags.to_sweep or self._is_over():
            return self._time_ms
        lines, leases = self._deadlines.next_due_ms(), self._fill_leases.next_due_ms()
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
        lines_due = self._deadlines.times
        if (lines_due and lines_due[0] <= self._time_ms + self.outages_ms) or (self.outages_ms and self._late_locks):
            self._sweep_expired(context, _swept_max(command))
        if self._tags.to_sweep:
            self._sweep_dead(context, _swept_max(command))
        if self._fill_leases.by_key:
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
            key = self._fill_leases.first_due(context.time_ms) if self._may_sweep() else None
            if key is None:
                return
            self._line_changes_left -= 1
            self._end_lease(context, key)

    def _sweep_dead(self, context: ApplyContext, items_max: int) -> None:
        for _ in range(items_max):
            key = self._tags.pop_dead() if self._may_sweep() else None
            if key is None:
                return
            self._drop_dead(context, self._lines[key])

    def _may_sweep(self) -> bool:
        return self._line_changes_left > LINE_CHANGES_MAX - SWEEP_LINE_CHANGES_MAX

    # Invalidation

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


def _swept_max(command: Any) -> int:
    if command is None or isinstance(command, BeginLarge):
        return SWEPT_PER_ENTRY_MAX
    return min(SWEPT_PER_ENTRY_MAX, SWEPT_PER_KEY * count_keys(command))


def _holders(directories: Iterable[Directory]) -> tuple[str, ...]:
    return tuple(sorted({node for each in set(directories) for node, _ in each.holders}))
