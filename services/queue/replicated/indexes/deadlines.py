"""The calendar for the deadlines of messages: delays, visibility timeouts and TTLs. Dates use a second one.

A message has at most one deadline. Most deadlines are cleared before they are due, because the message is
acknowledged in time. So new deadlines wait in unsorted buckets of about one second, where setting and clearing are
cheap. They move to the sorted timers of their queues when their bucket becomes current, or when the buckets are full.
No result depends on where a deadline is.
"""

from collections.abc import Iterator

from mufakat_server.common.structures.sorted_set import SortedSet

from .message_table import MessageTable
from .timers import AT_ONCE_MS, QueueTimers

#: A bucket spans 1,024 ms.
BUCKET_BITS = 10

#: Maximum number of deadlines in all buckets. Sorting them takes about 2 ms.
UNSORTED_MAX = 2048

#: A timer packs a time and a message id into one integer, which is smaller than a tuple.
_ID_BITS = 64
_ID_MASK = (1 << _ID_BITS) - 1


class DeadlineCalendar:
    """Deadlines by message id. Those of one queue are popped in the order of `(deadline, id)`."""

    __slots__ = ("_buckets", "_first", "_horizon", "_messages", "_numbers", "_unsorted", "quiet_until_ms", "timers")

    def __init__(self, messages: MessageTable) -> None:
        #: Has the message of each deadline, which names its queue.
        self._messages = messages
        #: Number of the current bucket. A bucket number is a time in ms, shifted right by `BUCKET_BITS`.
        self._horizon = 0
        #: Future buckets by number; none is empty. Each maps ids to deadlines.
        self._buckets: dict[int, dict[int, int]] = {}
        #: The keys of `_buckets`.
        self._numbers: SortedSet[int] = SortedSet()
        #: The lowest of them. The node asks for it after each log entry.
        self._first: int | None = None
        #: Number of deadlines in `_buckets`.
        self._unsorted = 0
        self.timers: QueueTimers[int] = QueueTimers()
        #: `pop_due` finds nothing before this time, so callers can skip the call for most log entries.
        self.quiet_until_ms = 0

    def __len__(self) -> int:
        return len(self.timers) + self._unsorted

    def set(self, queue: str, message_id: int, deadline_ms: int) -> None:
        """Sets the deadline of a message. The message must not have a deadline yet."""
        number = deadline_ms >> BUCKET_BITS
        if number <= self._horizon:
            self.timers.add(queue, (deadline_ms << _ID_BITS | message_id,))
            self.quiet_until_ms = min(self.quiet_until_ms, deadline_ms)
            return
        bucket = self._buckets.get(number)
        if bucket is None:
            bucket = self._buckets[number] = {}
            self._numbers.add(number)
            if self._first is None or number < self._first:
                self._first = number
        bucket[message_id] = deadline_ms
        self._unsorted += 1
        if self._unsorted > UNSORTED_MAX:
            self._sort(_ID_MASK)

    def clear(self, queue: str, message_id: int, deadline_ms: int) -> None:
        """Clears the deadline `deadline_ms` of a message. The deadline may have been popped already."""
        number = deadline_ms >> BUCKET_BITS
        bucket = self._buckets.get(number)
        if bucket is None or bucket.pop(message_id, None) is None:
            timer = deadline_ms << _ID_BITS | message_id
            if number > self._horizon or timer in self.timers.by_queue.get(queue, ()):
                self.timers.remove(queue, timer)
            return
        self._unsorted -= 1
        if not bucket:
            del self._buckets[number]
            self._numbers.remove(number)
            if number == self._first:
                self._first = self._numbers.first()

    def pop_due(self, now_ms: int, *, takes_turns: bool = False) -> int | None:
        """Removes the next deadline that is due, and returns its id. Returns None if no deadline is due."""
        if now_ms >> BUCKET_BITS > self._horizon:
            self.advance_horizon(now_ms)
        found = self.timers.next_due((now_ms + 1) << _ID_BITS, takes_turns=takes_turns)
        if found is None:
            first, self.quiet_until_ms = self.timers.first(), (self._horizon + 1) << BUCKET_BITS
            if first is not None:
                self.quiet_until_ms = min(self.quiet_until_ms, first >> _ID_BITS)
            return None
        timer, queue = found
        self.timers.remove(queue, timer)
        return timer & _ID_MASK

    def due_queues(self, now_ms: int) -> Iterator[str]:
        """Yields the queues that have a due deadline."""
        self.advance_horizon(now_ms)
        return self.timers.due_queues((now_ms + 1) << _ID_BITS)

    def next_due_ms(self) -> int | None:
        """Returns the time at which `pop_due` next has work, or None. The result can be up to one second early."""
        if self.timers.line:
            return AT_ONCE_MS
        bucket_ms = None if self._first is None else self._first << BUCKET_BITS
        if not self.timers.by_queue or (first := self.timers.first()) is None:
            return bucket_ms
        return first >> _ID_BITS if bucket_ms is None else min(bucket_ms, first >> _ID_BITS)

    def advance_horizon(self, now_ms: int) -> None:
        """Makes the bucket of `now_ms` current, unless a later one is."""
        self._horizon = max(self._horizon, now_ms >> BUCKET_BITS)
        if self._first is not None and self._first <= self._horizon:
            self._sort(self._horizon)

    def _sort(self, last_number: int) -> None:
        """Moves the deadlines of the buckets up to this number to the timers of their queues."""
        by_queue: dict[str, list[int]] = {}
        messages = self._messages
        while self._first is not None and self._first <= last_number:
            bucket = self._buckets.pop(self._numbers.pop_first())
            self._first, self._unsorted = self._numbers.first(), self._unsorted - len(bucket)
            for message_id, deadline_ms in bucket.items():
                by_queue.setdefault(messages[message_id].queue, []).append(deadline_ms << _ID_BITS | message_id)
        for queue, timers in by_queue.items():
            self.timers.add(queue, sorted(timers))
