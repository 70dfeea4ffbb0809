"""Applies the cache's Raft log entries by the rules of log version 0, which the old release `fc3f489` wrote.

Old entries must be replayed by their original rules (`services.base.replicated.versions`). Unlike in the current
rules:
- The size of a *line* (one cached key) is only the length of its key, value and tags, without any overhead.
- One write can evict any number of lines.
- Each log entry frees up to `SWEPT_PER_ENTRY_MAX` expired or invalidated lines, however small its command is.
"""

from collections.abc import Iterable

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.cache.replicated.tables.lru_order import RecentLines

from .conversion import Conversion

MACHINE = Conversion(replaced=("_handlers", "limits", "store"))
#: `admission`, `pinned` and `field_deadlines` refer to tables of `lines`, so they must move with those tables.
STORE = Conversion(
    moved=(
        "admission",
        "by_checksum",
        "deadlines",
        "directories",
        "evictable",
        "evicted",
        "expired",
        "field_deadlines",
        "fill_leases",
        "is_spent",
        "keys",
        "line_changes_left",
        "net_added",
        "pinned",
        "tags",
        "time_ms",
    ),
    replaced=("in_force", "limits", "limits_evictions", "lines", "sweeps_by_command", "tag_bytes"),
    unused=(
        "is_frozen",
        "is_policy_set",
        "key_events",
        "large",
        "late_locks",
        "offsets",
        "outages_ms",
        "policy",
        "precomputed",
        "removals",
        "replies",
        "scripts",
        "sender_results",
        "sharers",
        "spared_from",
        "subscriptions",
        "unsettled",
        "uploads",
    ),
)
LINES = Conversion(
    moved=("_newest", "_orders", "expiring", "field_deadlines", "length", "parts", "pinned", "usage"),
    replaced=("bytes",),
    unused=("legacy_below",),
)


def _characters(line: Line) -> int:
    return len(line.key) + len(line.value) + sum(map(len, line.tags))


class _Version0Lines(RecentLines):
    def put(self, line: Line, before: Line | None) -> None:
        size = self.bytes + _characters(line) - (0 if before is None else _characters(before))
        super().put(line, before)
        self.bytes = size

    def restore(self, batches: Iterable[list[Line]]) -> list[Line]:
        lines = super().restore(batches)
        self.bytes = sum(map(_characters, lines))
        return lines

    def remove(self, line: Line) -> None:
        super().remove(line)
        self.bytes += line.counted_bytes - _characters(line)


class Version0Store(LineStore):
    lines_class = _Version0Lines
    tag_bytes = 0
    limits_evictions = False
    sweeps_by_command = False


class Version0CacheMachine(CacheMachine):
    """The cache state machine of log version 0.

    Release `fc3f489` can read its snapshots, because the current format only adds data for newer features.
    """

    _store_class = Version0Store

    def hand_over(self, context: ApplyContext, to: CacheMachine) -> None:
        """Transfers all state to the machine `to`, which uses the current rules. These rules count more bytes per
        line. The memory limit `bytes_max` is raised by the total increase, so that the lines still fit."""
        STORE.move(self.store, to.store)
        LINES.move(self.store.lines, to.store.lines)
        to.store.lines.bytes = sum(to.store.lines.usage.bytes)
        more = to.used()["bytes_max"] - self.used()["bytes_max"]
        to.limits.set((("bytes_max", to.limits.in_force["bytes_max"] + more),))
