"""The cache by the rules of version 0 of the log, which `fc3f489` carried out; see `services.replicated.versions`.

Then a line counted by the characters of its key, its value and its tags alone. A write evicted all that was too much,
and every entry swept as many lines as it might, whether or not a client waited for it.
"""

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.store import EVICTED_PER_ENTRY_MAX, SWEPT_PER_ENTRY_MAX

#: What is not state of a machine.
_OWN = frozenset({"limits", "_limit", "_handlers"})


def _characters(line: Line) -> int:
    return len(line.key) + len(line.value) + sum(map(len, line.tags))


class Version0CacheMachine(CacheMachine):
    """The cache by the earliest rules. `fc3f489` reads its snapshots: in those of today there is more only where
    something came later."""

    _bytes_of = staticmethod(_characters)
    _tag_bytes = 0

    def _sweep(self, context: ApplyContext, keys: int) -> None:
        super()._sweep(context, SWEPT_PER_ENTRY_MAX)

    def _evict(self, context: ApplyContext) -> None:
        while self._is_over():
            self._evictable = EVICTED_PER_ENTRY_MAX
            super()._evict(context)

    def hand_over(self, context: ApplyContext, to: CacheMachine) -> None:
        """Let `to` go on with all of it, by the rules of today. The bound grows by what the same lines count more."""
        vars(to).update({name: value for name, value in vars(self).items() if name not in _OWN})
        to._bytes = sum(map(to._bytes_of, to._lines.values()))
        more = to.used()["bytes_max"] - self.used()["bytes_max"]
        to.limits.set((("bytes_max", to.limits.in_force["bytes_max"] + more),))


