"""Records recent statistics per key prefix, such as writes per second, for the charts of the web page.

A node counts the changes as it applies them from the Raft log, so the numbers cover the whole cluster. Reads that a
node serves from its local copy are not counted, because counting would slow down every read.
"""

import sys
from collections.abc import Callable, Iterable, Sequence

from mufakat_server.common.telemetry.item_history import ItemHistory

from ..replica import CacheReplica
from ..replicated.line import Transition
from ..replicated.store import TRANSITION_TOPIC

_COUNTERS = ("writes_per_s", "fills_per_s", "deleted_per_s", "expired_per_s", "evicted_per_s")
#: The index in `_COUNTERS` for each cause of a change. A "fill" means that a node took a local copy of the value.
_COUNTER_OF = {"write": 0, "fill": 1, "delete": 2, "invalidate": 2, "move": 2, "expire": 3, "evict": 4}
_LAST_CHARACTER = chr(sys.maxunicode)


class PrefixHistory(ItemHistory):
    def __init__(self, node: CacheReplica) -> None:
        super().__init__(
            ("keys",), _COUNTERS, self._measure, is_current=lambda: node.is_current, on_requested=self._count_for
        )
        self._node = node
        self._totals: dict[str, list[int]] = {}
        self._unsubscribe: Callable[[], None] = lambda: None

    def _count_for(self, prefixes: Iterable[str]) -> None:
        """Sets the prefixes to count. If there are none, unsubscribes from changes, so writes cost nothing extra."""
        self._totals = {prefix: self._totals.get(prefix) or [0] * len(_COUNTERS) for prefix in prefixes}
        self._unsubscribe()
        if self._totals:
            self._unsubscribe = self._node.subscribe(TRANSITION_TOPIC, self._count)

    def _count(self, transitions: Sequence[Transition]) -> None:
        prefixes = tuple(self._totals)
        for transition in transitions:
            if transition.key.startswith(prefixes):
                for prefix in filter(transition.key.startswith, prefixes):
                    self._totals[prefix][_COUNTER_OF[transition.cause]] += 1

    def _measure(self, prefix: str) -> tuple[int, ...]:
        store = self._node.machine.inner.store
        return store.count_between(prefix, prefix + _LAST_CHARACTER), *self._totals[prefix]
