"""Applies the cache's Raft log entries by the rules of log version 0, which the old release `fc3f489` wrote.

Old entries must be replayed by their original rules (`services.base.replicated.versions`). Unlike in the current
rules:
- The size of a *line* (one cached key) is only the length of its key, value and tags, without any overhead.
- One write can evict any number of lines.
- Each log entry frees up to `SWEPT_PER_ENTRY_MAX` expired or invalidated lines, however small its command is.
"""

from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.store import EVICTED_PER_ENTRY_MAX
from mufakat_server.services.cache.replicated.tables.recency import RecentLines

#: Attributes that are not copied when the state moves to a state machine with the current rules.
_OWN = frozenset({"limits", "_limit", "_handlers", "_lines"})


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
        vars(to).update({name: value for name, value in vars(self).items() if name not in _OWN})
        for name in RecentLines.__slots__:
            setattr(to._lines, name, getattr(self._lines, name))
        to._lines.bytes = sum(to._lines.usage.bytes)
        more = to.used()["bytes_max"] - self.used()["bytes_max"]
        to.limits.set((("bytes_max", to.limits.in_force["bytes_max"] + more),))


