"""Orders the sleeping consumers of a node by their arrival. The module `waiting` decides when they are woken."""

import asyncio
from collections.abc import Sequence

from mufakat_server.common.structures.sorted_set import SortedSet

from ..replicated.model.queue_sets import Source


class Waiter:
    """One waiting consumer."""

    __slots__ = ("claim", "future", "has_key_notice", "must_dequeue", "number", "wait_list")

    def __init__(self, wait_list: WaitList, number: int) -> None:
        self.wait_list = wait_list
        #: Unique at this node, and above 0. A lower number is woken first.
        self.number = number
        #: None unless the consumer is asleep.
        self.future: asyncio.Future[None] | None = None
        #: The queue for which the consumer was woken, or "".
        self.claim = ""
        #: True if the node may have failed. A dequeue then gets the error.
        self.must_dequeue = False
        #: True if the idempotency key of the request may have a response now.
        self.has_key_notice = False


class WaitList:
    """The consumers that wait for the same queue or set."""

    __slots__ = ("asleep", "places", "source", "unplaced", "users", "waiters")

    def __init__(self, source: Source, names: Sequence[str] = ()) -> None:
        self.source = source
        #: Number of requests that keep this object.
        self.users = 0
        #: By number.
        self.waiters: dict[int, Waiter] = {}
        #: The numbers of the sleeping consumers. The others are busy with a dequeue.
        self.asleep: SortedSet[int] = SortedSet()
        #: Only for a list of queues: name -> the number under which `ListsByQueue` has this object, or 0.
        self.places = dict.fromkeys(names, 0)
        #: The names whose place is 0.
        self.unplaced = list(names)


class ListsByQueue:
    """Finds the list of queues that names a given queue and has the longest sleeping consumer.

    For each queue, the wait lists are sorted by the number of their first sleeper. That number is corrected only when
    the wait list is the first of the queue. So a consumer falls asleep and wakes without a visit to each of its
    queues, and a message does not visit each wait list that names its queue.
    """

    def __init__(self) -> None:
        #: A number belongs to only one wait list, so two wait lists are never compared.
        self._sorted: dict[str, SortedSet[tuple[int, WaitList]]] = {}

    def place(self, wait_list: WaitList, number: int) -> None:
        """Call this when the consumer `number` has fallen asleep."""
        for name in wait_list.unplaced:
            self._add(name, wait_list, number)
        wait_list.unplaced.clear()

    def first(self, name: str) -> WaitList | None:
        while name in self._sorted and (entry := self._sorted[name].first()) is not None:
            placed, wait_list = entry
            number = wait_list.asleep.first()
            if number is not None and number <= placed:
                return wait_list
            self._remove(name, wait_list)
            if number is None:
                wait_list.unplaced.append(name)
            else:
                self._add(name, wait_list, number)
        return None

    def remove(self, wait_list: WaitList) -> None:
        for name, placed in wait_list.places.items():
            if placed:
                self._remove(name, wait_list)

    def _add(self, name: str, wait_list: WaitList, number: int) -> None:
        wait_list.places[name] = number
        if name not in self._sorted:
            self._sorted[name] = SortedSet()
        self._sorted[name].add((number, wait_list))

    def _remove(self, name: str, wait_list: WaitList) -> None:
        self._sorted[name].remove((wait_list.places[name], wait_list))
        wait_list.places[name] = 0
        if not self._sorted[name]:
            del self._sorted[name]
