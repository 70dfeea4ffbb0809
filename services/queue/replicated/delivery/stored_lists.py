"""Stores the lists of queues that dequeues have used recently.

A list can have thousands of names, which must not be written to the log for each delivery. So a command names a
stored list by its id. The lists are only a cache. If a list is missing, the command has no effect, and its node
proposes it again with the names.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Any

from mufakat_server.services.base.replicated.limits import text_bytes

from ..model.limits import LIST_IDLE_MS, LIST_OVERHEAD_BYTES, LISTED_NAME_OVERHEAD_BYTES, LISTS_BYTES_MAX
from ..model.queue_sets import QueueSet


class StoredLists:
    """The replicated lists. Above `LISTS_BYTES_MAX`, the least recently used are forgotten."""

    def __init__(self) -> None:
        #: Id -> the list and the time of its last use, least recently used first.
        self._lists: OrderedDict[str | bytes, tuple[QueueSet, int]] = OrderedDict()
        self.bytes = 0

    def __contains__(self, key: object) -> bool:
        return key in self._lists

    def use(self, given: QueueSet, now_ms: int) -> QueueSet | None:
        """Returns the list with its names, and stores it. Returns None if `given` has only an unknown id."""
        if given.key in self._lists:
            given, _ = self._lists.pop(given.key)
        elif given.names:
            self.bytes += _counted_bytes(given)
            while self._lists and self.bytes > LISTS_BYTES_MAX:
                self._forget_oldest()
        else:
            return None
        self._lists[given.key] = given, now_ms
        return given

    def forget_idle(self, now_ms: int) -> None:
        while self._lists and next(iter(self._lists.values()))[1] <= now_ms - LIST_IDLE_MS:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        _, (oldest, _) = self._lists.popitem(last=False)
        self.bytes -= _counted_bytes(oldest)

    def records(self) -> Iterator[list[Any]]:
        """Copies the state now, and returns a record `["list", id, [name...], is strict, last use]` for each list."""
        copy = list(self._lists.values())
        return (["list", each.key, list(each.names), each.is_strict, used_ms] for each, used_ms in copy)

    def restore(self, record: list[Any]) -> None:
        _, key, names, is_strict, used_ms = record
        self.use(QueueSet(key, names, is_strict), used_ms)


def _counted_bytes(stored: QueueSet) -> int:
    return LIST_OVERHEAD_BYTES + len(stored.names) * LISTED_NAME_OVERHEAD_BYTES + text_bytes("".join(stored.names))
