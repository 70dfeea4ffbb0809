"""A calendar queue for the deadlines of messages: delays, visibility timeouts and TTLs.

A message has at most one deadline. Most deadlines are cleared before they are due, because the message is
acknowledged in time. So future deadlines are kept in unsorted buckets of about one second, where setting and
clearing are cheap. A bucket is sorted when it becomes current. A large bucket is sorted earlier and stays sorted,
because sorting 100,000 deadlines at once would block the event loop.

The calendar is not in snapshots. It is rebuilt from the messages when a snapshot is loaded.
"""

from mufakat_server.common.structures.sorted_set import SortedSet

#: A bucket spans 1,024 ms.
BUCKET_BITS = 10

#: Maximum size of an unsorted bucket. Sorting it takes about 2 ms.
UNSORTED_MAX = 4096

#: A sorted set of `(deadline, id)`.
type Sorted[Id: (int, str)] = SortedSet[tuple[int, Id]]


class DeadlineCalendar[Id: (int, str)]:
    """Deadlines by id. They are popped in the order of `(deadline, id)`."""

    __slots__ = ("_far", "_far_numbers", "_first_far", "_horizon", "_near", "quiet_until_ms")

    def __init__(self) -> None:
        #: Number of the current bucket. A bucket number is a time in ms, shifted right by `BUCKET_BITS`.
        self._horizon = 0
        #: Future buckets by number; none is empty. A small bucket maps ids to deadlines, and a large one is sorted.
        self._far: dict[int, dict[Id, int] | Sorted[Id]] = {}
        #: The keys of `_far`.
        self._far_numbers: SortedSet[int] = SortedSet()
        #: The lowest of them. The node asks for it after each log entry.
        self._first_far: int | None = None
        #: The deadlines of the current bucket and of earlier buckets.
        self._near: Sorted[Id] = SortedSet()
        #: `pop_due` finds nothing before this time, so callers can skip the call for most log entries.
        self.quiet_until_ms = 0

    def __len__(self) -> int:
        return len(self._near) + sum(map(len, self._far.values()))

    def set(self, id: Id, deadline_ms: int) -> None:
        """Sets the deadline of an id. The id must not have a deadline yet."""
        number = deadline_ms >> BUCKET_BITS
        if number <= self._horizon:
            self._near.add((deadline_ms, id))
            self.quiet_until_ms = min(self.quiet_until_ms, deadline_ms)
            return
        bucket = self._far.get(number)
        if bucket is None:
            self._far[number] = {id: deadline_ms}
            self._far_numbers.add(number)
            if self._first_far is None or number < self._first_far:
                self._first_far = number
        elif isinstance(bucket, dict):
            bucket[id] = deadline_ms
            if len(bucket) > UNSORTED_MAX:
                self._far[number] = _in_order(bucket)
        else:
            bucket.add((deadline_ms, id))

    def clear(self, id: Id, deadline_ms: int) -> None:
        """Clears the deadline `deadline_ms` of an id. The deadline may have been popped already."""
        number = deadline_ms >> BUCKET_BITS
        if number <= self._horizon:
            self._near.discard((deadline_ms, id))
            return
        bucket = self._far[number]
        if isinstance(bucket, dict):
            del bucket[id]
        else:
            bucket.remove((deadline_ms, id))
        if not bucket:
            del self._far[number]
            self._far_numbers.remove(number)
            if number == self._first_far:
                self._first_far = self._far_numbers.first()

    def pop_due(self, now_ms: int) -> Id | None:
        """Removes the earliest deadline that is due, and returns its id. Returns None if no deadline is due."""
        if not self._near and now_ms >> BUCKET_BITS > self._horizon:
            self.advance_horizon(now_ms)
        first = self._near.first()
        if first is None or first[0] > now_ms:
            self.quiet_until_ms = (self._horizon + 1) << BUCKET_BITS if first is None else first[0]
            return None
        self._near.pop_first()
        return first[1]

    def next_due_ms(self) -> int | None:
        """Returns the next deadline, or None. For a deadline in a future bucket, returns the start of that bucket."""
        first = self._near.first()
        if first is not None:
            return first[0]
        return None if self._first_far is None else self._first_far << BUCKET_BITS

    def advance_horizon(self, now_ms: int) -> None:
        """Makes the first non-empty future bucket current, or the bucket of `now_ms` if that comes earlier.

        `_near` must be empty.
        """
        horizon = now_ms >> BUCKET_BITS
        number = self._first_far
        if number is not None and number <= horizon:
            self._far_numbers.pop_first()
            self._first_far = self._far_numbers.first()
            bucket = self._far.pop(number)
            self._near = _in_order(bucket) if isinstance(bucket, dict) else bucket
            horizon = number
        self._horizon = horizon


def _in_order[Id: (int, str)](bucket: dict[Id, int]) -> Sorted[Id]:
    return SortedSet(sorted((deadline_ms, id) for id, deadline_ms in bucket.items()))
