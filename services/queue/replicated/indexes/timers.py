"""Sorts the timers of each queue, and lets the queues take turns at those that are due.

A log entry runs only a limited number of timers. In the order of their times, a million simultaneous timers of one
queue would delay all others. So a queue that has run a timer goes to the end of a *line*. It leaves the line when it
has no due timer at its turn. A queue outside the line goes first.

The line is in snapshots, because it decides the order. The timers are rebuilt from their messages or buckets.
"""

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import chain, takewhile

from mufakat_server.common.structures.sorted_set import Ordered, SortedSet

#: A time that is always in the past. (0 means never.)
AT_ONCE_MS = 1


class QueueTimers[Timer: Ordered]:
    """A timer is *due* if it is less than the `bound` that the caller gives."""

    __slots__ = ("_changed", "_firsts", "_listed", "by_queue", "line")

    def __init__(self) -> None:
        #: No set is empty.
        self.by_queue: dict[str, SortedSet[Timer]] = {}
        self.line: OrderedDict[str, None] = OrderedDict()
        #: The first timer of each queue that is not in the line, twice: sorted, and by queue.
        self._firsts: SortedSet[tuple[Timer, str]] = SortedSet()
        self._listed: dict[str, Timer] = {}
        #: The queues for which those two may be out of date. A batch of acks thus updates them only once.
        self._changed: set[str] = set()

    def __len__(self) -> int:
        return sum(map(len, self.by_queue.values()))

    def first(self) -> Timer | None:
        """Returns the earliest timer of the queues that are not in the line."""
        if self._changed:
            self._update()
        first = self._firsts.first()
        return None if first is None else first[0]

    def next_due(self, bound: Timer, *, takes_turns: bool) -> tuple[Timer, str] | None:
        """Returns the timer to run next and its queue, or None if no timer is due. The caller must remove it."""
        if self._changed:
            self._update()
        if self._listed and (first := self._firsts.first()) is not None and first[0] < bound:
            if takes_turns:
                self.join_line(first[1:])
            return first
        while self.line:
            queue = next(iter(self.line))
            own = self.by_queue.get(queue)
            timer = None if own is None else own.first()
            if timer is not None and timer < bound:
                self.line.move_to_end(queue)
                return timer, queue
            del self.line[queue]
            self._changed.add(queue)
        return None

    def due_queues(self, bound: Timer) -> Iterator[str]:
        """Yields the queues that have a due timer."""
        self._update()
        lined = ((next(iter(own)), queue) for queue in self.line if (own := self.by_queue.get(queue)))
        firsts = takewhile(lambda each: each[0] < bound, self._firsts)
        return (queue for timer, queue in chain(lined, firsts) if timer < bound)

    def add(self, queue: str, timers: Sequence[Timer]) -> None:
        """The timers must be sorted."""
        own = self.by_queue.get(queue)
        if own is None:
            own = self.by_queue[queue] = SortedSet()
        own.add_all(timers)
        self._changed.add(queue)

    def remove(self, queue: str, timer: Timer) -> None:
        own = self.by_queue[queue]
        own.remove(timer)
        if queue not in self.line:
            self._changed.add(queue)
        if not own:
            del self.by_queue[queue]
            # A follower may never ask for a due timer, and must not collect the names of deleted queues.
            self._update()

    def take_parts(self, queue: str) -> list[list[Timer]]:
        """Removes the timers of a queue. Returns them in small parts, for the caller to free gradually."""
        self.line.pop(queue, None)
        self._changed.add(queue)
        return self.by_queue.pop(queue, SortedSet()).take_parts()

    def join_line(self, queues: Sequence[str]) -> None:
        self.line.update(dict.fromkeys(queues))
        self._changed.update(queues)

    def _update(self) -> None:
        for queue in self._changed:
            if queue in self._listed:
                self._firsts.remove((self._listed.pop(queue), queue))
            own = None if queue in self.line else self.by_queue.get(queue)
            if own is not None and (first := own.first()) is not None:
                self._listed[queue] = first
                self._firsts.add((first, queue))
        self._changed.clear()
