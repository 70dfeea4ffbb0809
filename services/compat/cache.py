"""Applies the cache's Raft log entries by the rules of log version 0, which the old release `fc3f489` wrote.

Old entries must be replayed by their original rules (`services.base.replicated.versions`). Unlike in the current
rules:
- The size of a *line* (one cached key) is only the length of its key, value and tags, without any overhead.
- One write can evict any number of lines.
- Each log entry frees up to `SWEPT_PER_ENTRY_MAX` expired or invalidated lines, however small its command is.
"""

from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.eviction import EVICTED_PER_ENTRY_MAX
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.tables.lru_order import RecentLines

from .conversion import Conversion

#: `_admission`, `_pinned` and `field_deadlines` refer to tables of `_lines`, so they must move with those tables.
MACHINE = Conversion(
    moved=(
        "_admission", "_deadlines", "_directories", "_evictable", "_evicted", "_expired", "_fill_leases", "_is_spent",
        "_keys", "_line_changes_left", "_net_added", "_pinned", "_tags", "_time_ms", "by_checksum", "field_deadlines",
    ),
    replaced=("_handlers", "_limit", "_lines", "_tag_bytes", "limits"),
    unused=(
        "_is_frozen", "_late_locks", "_removals", "_sender_results", "_spared_from", "_uploads", "is_policy_set",
        "key_events", "large", "offsets", "outages_ms", "policy", "precomputed", "replies", "scripts",
        "subscriptions", "unsettled",
    ),
)  # fmt: skip
LINES = Conversion(
    moved=("_orders", "expiring", "field_deadlines", "length", "parts", "pinned", "usage"), replaced=("bytes",)
)


def _characters(line: Line) -> int:
    return len(line.key) + len(line.value) + sum(map(len, line.tags))


class _Version0Lines(RecentLines):
    def put(self, line: Line, before: Line | None) -> None:
        size = self.bytes + _characters(line) - (0 if before is None else _characters(before))
        super().put(line, before)
        self.bytes = size

    def remove(self, line: Line) -> None:
        super().remove(line)
        self.bytes += line.counted_bytes - _characters(line)


class Version0CacheMachine(CacheMachine):
    """The cache state machine of log version 0.

    Release `fc3f489` can read its snapshots, because the current format only adds data for newer features.
    """

    _lines_class = _Version0Lines
    _tag_bytes = 0

    def _sweep(self, context: ApplyContext, command: Any) -> None:
        super()._sweep(context, None)

    def _evict(self, context: ApplyContext) -> None:
        while self._is_over():
            self._evictable = EVICTED_PER_ENTRY_MAX
            super()._evict(context)

    def hand_over(self, context: ApplyContext, to: CacheMachine) -> None:
        """Transfers all state to the machine `to`, which uses the current rules. These rules count more bytes per
        line. The memory limit `bytes_max` is raised by the total increase, so that the lines still fit."""
        MACHINE.move(self, to)
        LINES.move(self._lines, to._lines)
        to._lines.bytes = sum(to._lines.usage.bytes)
        more = to.used()["bytes_max"] - self.used()["bytes_max"]
        to.limits.set((("bytes_max", to.limits.in_force["bytes_max"] + more),))


