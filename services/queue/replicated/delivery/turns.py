"""Finds the queue of a set that delivers next.

Each delivery from a set gives its queue the next *turn* number, which is replicated. Of the queues that can deliver,
the one with the lowest number goes first, and names decide a tie. A new queue gets the latest number. So while a
queue waits, no other queue of its set delivers twice. In a strict list, the position replaces the number.

The answer depends only on replicated state. The *lines* in this module just avoid a search of all members. Each node
builds the line of a set when it needs it, also for reads, and may discard it at any time.

A line is updated only at its front. A queue that cannot deliver is removed when it reaches the front. It
returns when the dispatcher *offers* it again. So empty or paused queues and unused lines are free.
"""

from collections import OrderedDict
from collections.abc import Callable
from heapq import heappop, heappush, heapreplace

from mufakat_server.common.structures.prefix_table import PrefixTable
from mufakat_server.common.structures.sorted_set import SortedSet

from ..indexes.queue import Queue
from ..model.queue_sets import QueueSet
from .stored import Stored

#: Maximum total size of the lines, in names. It exceeds the lists of the consumers of three nodes. A name takes up to
#: 300 bytes, and an empty line as much as four names.
LINED_NAMES_MAX = 1_000_000
LINE_OVERHEAD_NAMES = 4


class Line:
    """The queues of one set that may be able to deliver."""

    __slots__ = ("heap", "members", "names", "positions")

    def __init__(self, members: QueueSet) -> None:
        self.members = members
        #: Pairs of `(rank, name)`. The rank is a position, or a turn number that may be out of date and too low.
        self.heap: list[tuple[int, str]] = []
        #: The names in `heap`.
        self.names: set[str] = set()
        self.positions = {name: index for index, name in enumerate(members.names)} if members.is_strict else None

    def rank_of(self, queue: Queue) -> int:
        return queue.turn if self.positions is None else self.positions[queue.name]


class Turns:
    def __init__(self, store: Stored, available: Callable[[Queue, bool], int]) -> None:
        self._store = store
        #: `Dispatcher.available`.
        self._available = available
        #: The number of the last turn of any queue. No other field is replicated.
        self.last_turn = 0
        #: The queues that may be able to deliver, twice: for a fast test, and for the search by prefix. A queue that
        #: no set covers is added once, and then costs nothing.
        self.offered: set[str] = set()
        self._ordered: SortedSet[str] = SortedSet()
        #: The offered queues that the lines have not seen yet.
        self._new: set[str] = set()
        #: By `QueueSet.key`, least recently used first.
        self._lines: OrderedDict[str | bytes, Line] = OrderedDict()
        self._prefixes: PrefixTable[Line] = PrefixTable()
        #: Name -> the lines of the lists that have this name, but not in their heap.
        self._absent: dict[str, set[Line]] = {}
        #: A list counts with all its names, and a prefix with those in its heap.
        self._size = 0

    def offer(self, name: str) -> None:
        if name not in self.offered:
            self.offered.add(name)
            self._ordered.add(name)
            self._new.add(name)

    def discard(self, name: str) -> None:
        if name in self.offered:
            self.offered.remove(name)
            self._ordered.remove(name)
            self._new.discard(name)

    def take_turn(self, members: QueueSet) -> Queue | None:
        """Like `next_queue`, but also sends that queue to the end of all lines."""
        queue = self._front(self._line_of(members))
        if queue is not None:
            queue.turn = self.last_turn = self.last_turn + 1
        return queue

    def next_queue(self, members: QueueSet) -> Queue | None:
        """Returns the queue that delivers next, or None if no queue of the set can deliver."""
        return self._front(self._line_of(members))

    def next_queues(self, members: QueueSet, count: int) -> list[Queue]:
        """Returns up to `count` queues that can deliver, in their order."""
        line, queues = self._line_of(members), list[Queue]()
        while len(queues) < count and (queue := self._front(line)) is not None:
            heappop(line.heap)
            queues.append(queue)
        for queue in queues:
            heappush(line.heap, (line.rank_of(queue), queue.name))
        return queues

    def _front(self, line: Line) -> Queue | None:
        store, heap, is_prefix = self._store, line.heap, not line.members.names
        while heap:
            rank, name = heap[0]
            queue = store.queues.get(name)
            if queue is None or self._available(queue, is_prefix) <= 0:
                heappop(heap)
                line.names.remove(name)
                self._size -= is_prefix
                self._await_offer(line, name)
            elif line.positions is None and rank != queue.turn:
                heapreplace(heap, (queue.turn, name))
            else:
                return queue
        return None

    def _await_offer(self, line: Line, name: str) -> None:
        self.discard(name)
        if line.members.names:
            self._absent.setdefault(name, set()).add(line)

    def _enter(self, line: Line, name: str) -> None:
        if name not in line.names:
            line.names.add(name)
            self._size += not line.members.names
            heappush(line.heap, (line.rank_of(self._store.queues[name]), name))

    def _line_of(self, members: QueueSet) -> Line:
        if self._new:
            self._take_offers()
        line = self._lines.get(members.key)
        if line is None:
            line = self._build(members)
        self._lines.move_to_end(members.key)
        while self._size > LINED_NAMES_MAX and len(self._lines) > 1:
            self._discard_oldest()
        return line

    def _take_offers(self) -> None:
        new, self._new = self._new, set()
        for name in new:
            for line in (*self._prefixes.matching(name), *self._absent.pop(name, ())):
                self._enter(line, name)

    def _build(self, members: QueueSet) -> Line:
        store = self._store
        line = self._lines[members.key] = Line(members)
        self._size += LINE_OVERHEAD_NAMES + len(members.names)
        if isinstance(members.key, str):
            self._prefixes.put(members.key, line)
            for name in self._ordered.begins_with(members.key):
                self._enter(line, name)
        for name in members.names:
            # A list may name a `dead_letter_queue`, whose offer a prefix has discarded.
            if name in store.queues and store.queues[name].ready:
                self._enter(line, name)
            else:
                self._await_offer(line, name)
        return line

    def _discard_oldest(self) -> None:
        key, line = self._lines.popitem(last=False)
        self._size -= LINE_OVERHEAD_NAMES + len(line.members.names or line.names)
        if isinstance(key, str):
            self._prefixes.remove(key)
        for name in line.members.names:
            if name not in line.names:
                self._absent[name].remove(line)
                if not self._absent[name]:
                    del self._absent[name]
