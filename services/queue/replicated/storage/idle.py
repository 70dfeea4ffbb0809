"""Orders the *idle* queues by the time since they became empty. At `queues_max`, the first makes room for a new one.

An idle queue has no message and no reserved deduplication id, and is not configured.
No schedule sends to it, and it is not the `dead_letter_queue` of another queue. The order is derived from the queues
and the schedules, so snapshots omit it.
"""

from collections.abc import Container
from itertools import islice, takewhile

from mufakat_server.common.structures.sorted_set import SortedSet

from ..indexes.queue import Queue


class IdleQueues:
    def __init__(self) -> None:
        #: `(empty_since_ms, name)` of each idle queue.
        self._order: SortedSet[tuple[int, str]] = SortedSet()
        #: Name -> its time in `_order`.
        self._since_ms: dict[str, int] = {}
        #: Name -> the number of schedules that send to it, and of queues that have it as their `dead_letter_queue`.
        self._sources: dict[str, int] = {}

    def update(self, queue: Queue) -> None:
        """Call this whenever the queue may have become idle, or may have stopped being idle."""
        name = queue.name
        if name in self._since_ms:
            self.discard(name)
        if queue.bytes or queue.is_configured or name in self._sources:
            return
        if queue.dedup is None or queue.dedup.window.oldest_ms() is None:
            self._since_ms[name] = queue.empty_since_ms
            self._order.add((queue.empty_since_ms, name))

    def discard(self, name: str) -> None:
        if (since_ms := self._since_ms.pop(name, None)) is not None:
            self._order.remove((since_ms, name))

    def count_source(self, name: str, change: int) -> None:
        """Records that the queue has one source more or fewer. Call `update` for it afterwards."""
        if count := self._sources.pop(name, 0) + change:
            self._sources[name] = count

    def has_sources(self, name: str) -> bool:
        return name in self._sources

    def is_idle_since(self, name: str, time_ms: int) -> bool:
        return name in self._since_ms and self._since_ms[name] <= time_ms

    def oldest(self, count: int, until_ms: int, kept: Container[str]) -> list[str]:
        """Returns up to `count` names that are not in `kept`, of queues that became empty by `until_ms`."""
        old = takewhile(lambda each: each[0] <= until_ms, self._order)
        return list(islice((name for _, name in old if name not in kept), count))
