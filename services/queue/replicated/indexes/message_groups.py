"""The index of a queue's message groups: their ready messages, and how many of their messages are *in progress*.

A message is in progress while it is in flight or waits for a retry. The module `group_turns` has the rules.

The *position* of a message is its sort key, normally its id. A requeued dead letter, a message moved from another
queue, and a snoozed message of a group without order get a new position at the end. A message that was enqueued with
a delay does not block later messages, unless its flag `keeps_position` is set.

A group sorts its messages by *rank*: by priority, and then by position. That index also yields the order by position
alone, so a changed concurrency converts no message.

Except for `passed` and `parked`, this state is not in snapshots. A restore rebuilds it from the messages.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import takewhile

from msgspec import Struct

from mufakat_server.common.structures.large_dict import NumberDict, TextDict
from mufakat_server.common.structures.sorted_set import SortedSet

from ..model.messages import DELAYED, IN_FLIGHT, READY, Message

#: Maximum number of waiting ranks in a tuple. Each change copies the tuple, so larger groups use a sorted set.
TUPLE_MAX = 64
#: Maximum number of new positions kept unsorted. Many become active right away and never need sorting.
UNSORTED_MAX = 1024
#: A rank is `position - priority * POSITIONS`. With the default priority, it is the position and takes no memory.
POSITIONS = 1 << 64


class MessageGroup(Struct, gc=False):
    """The positions of the messages of one message group. `gc=False` is safe, because numbers form no cycles."""

    #: Position of the active message, or 0.
    active: int
    #: Ranks of the waiting messages, sorted. The active message does not count as waiting.
    waiting: tuple[int, ...] | SortedSet[int]

    def first_rank(self) -> int | None:
        ranks = self.waiting
        return (ranks[0] if ranks else None) if isinstance(ranks, tuple) else ranks.first()

    def first_waiting(self, *, by_priority: bool = False) -> int | None:
        """Returns the lowest waiting position, or None. With `by_priority`, only the highest priority counts."""
        ranks = self.waiting
        # This repeats `first_rank`, to save a call for each delivery.
        rank = (ranks[0] if ranks else None) if isinstance(ranks, tuple) else ranks.first()
        if rank is None or rank > 0:
            return rank
        return rank % POSITIONS if by_priority else min([each % POSITIONS for each in self._first_ranks()])

    def priorities(self) -> Iterator[int]:
        """Yields each priority of the waiting messages once."""
        return (-(rank // POSITIONS) for rank in self._first_ranks())

    def positions(self, after: int = 0) -> Iterator[int]:
        """Yields the waiting positions above `after`, in ascending order."""
        return merge(*[self._of_priority(each - each % POSITIONS, after) for each in self._first_ranks()])

    def _first_ranks(self) -> Iterator[int]:
        """Yields the first rank of each priority."""
        rank = self.first_rank()
        while rank is not None:
            yield rank
            rank = next(self._ranks_after(rank - rank % POSITIONS + POSITIONS), None)

    def _of_priority(self, offset: int, after: int) -> Iterator[int]:
        return takewhile(POSITIONS.__gt__, (each - offset for each in self._ranks_after(offset + after)))

    def _ranks_after(self, rank: int) -> Iterator[int]:
        ranks = self.waiting
        return iter(ranks[bisect_right(ranks, rank) :]) if isinstance(ranks, tuple) else ranks.after(rank)


class MessageGroups:
    """The message groups of one queue. `enter` and `leave` follow each state change of their messages."""

    __slots__ = (
        "_delayed", "_ids", "_in_progress", "_ready", "_retrying", "_unsorted", "_waiting", "parked", "passed",
    )  # fmt: skip

    def __init__(self) -> None:
        #: Number of messages in progress by message group. Counts of 0 are not stored.
        self._in_progress: TextDict[int] = TextDict(starts_small=True)
        #: The part of them that waits for a retry.
        self._retrying: TextDict[int] = TextDict(starts_small=True)
        #: Number of delayed messages that keep their position, by message group. Counts of 0 are not stored.
        self._delayed: TextDict[int] = TextDict(starts_small=True)
        #: Message ids by position, for the ready messages whose position is not their id.
        self._ids: NumberDict[int] = NumberDict()
        #: The message groups that have a waiting or active message.
        self._ready: TextDict[MessageGroup] = TextDict(starts_small=True)
        #: Positions of all messages that are ready but not active. New positions go into `_unsorted` first.
        self._waiting: SortedSet[int] = SortedSet()
        self._unsorted: set[int] = set()
        #: Positions of the active messages that were ahead of an earlier message while their group had no order.
        self.passed: set[int] = set()
        #: Message group and priority -> the position of a message that has stayed in its lane when a higher priority
        #: became active. It counts as waiting, but not as held up.
        self.parked: dict[tuple[str, int], int] = {}

    @property
    def waiting(self) -> SortedSet[int]:
        """The sorted positions of all messages that are ready but not active."""
        self._sort()
        return self._waiting

    def id_at(self, position: int) -> int:
        return (self._ids.get(position) or position) if self._ids.parts else position

    def enter(self, group: str, message_id: int, message: Message) -> None:
        """Registers a message in its new state."""
        assert message.details is not None, "the message has a message group"
        if message.state == READY:
            if message.details.position:
                self._ids[message.details.position] = message_id
            position = message.details.position or message_id
            self._unsorted.add(position)
            if len(self._unsorted) > UNSORTED_MAX:
                self._sort()
            self._wait(group, position - message.priority * POSITIONS if message.priority else position)
        elif _is_in_progress(message):
            self._in_progress[group] = (self._in_progress.get(group) or 0) + 1
            if message.state == DELAYED:
                self._retrying[group] = (self._retrying.get(group) or 0) + 1
        elif message.state == DELAYED and message.details.keeps_position:
            self._wait(group, message_id - message.priority * POSITIONS)
            self._delayed[group] = (self._delayed.get(group) or 0) + 1

    def note_waiting(self, ids: Sequence[int]) -> None:
        """Registers waiting messages that are not in their message groups yet. See `enter_all`."""
        self._unsorted.update(ids)
        if len(self._unsorted) > UNSORTED_MAX:
            self._sort()

    def enter_all(self, group: str, priority: int, ids: Sequence[int]) -> None:
        """Adds messages to `group` after `note_waiting` has registered them. The ids must be ascending."""
        ranks = [each - priority * POSITIONS for each in ids] if priority else ids
        if group not in self._ready:
            self._ready[group] = MessageGroup(0, tuple(ranks) if len(ranks) <= TUPLE_MAX else SortedSet(ranks))
            return
        for rank in ranks:
            self._wait(group, rank)

    def leave(self, group: str, message_id: int, message: Message) -> bool:
        """Unregisters a message from its old state. Returns True if it was ready, but not in a lane."""
        assert message.details is not None, "the message has a message group"
        if _is_in_progress(message):
            count = self._in_progress.pop(group) - 1
            if count:
                self._in_progress[group] = count
            if message.state == DELAYED and (count := self._retrying.pop(group) - 1):
                self._retrying[group] = count
            return False
        is_ready = message.state == READY
        if not is_ready and not (message.state == DELAYED and message.details.keeps_position):
            return False
        if not is_ready and (count := self._delayed.pop(group) - 1):
            self._delayed[group] = count
        position = message.details.position or message_id
        if message.details.position:
            del self._ids[position]
        ready = self._ready.get(group)
        assert ready is not None, group
        if ready.active == position:
            ready.active, is_ready = 0, False
            self.passed.discard(position)
        else:
            self._stop_waiting(ready, position, message.priority, is_ready=is_ready)
            if self.parked and self.parked.get((group, message.priority)) == position:
                del self.parked[group, message.priority]
                is_ready = False
        if not ready.active and not ready.waiting:
            del self._ready[group]
        return is_ready

    def ready_of(self, group: str) -> MessageGroup | None:
        """Returns the waiting and active messages of a message group, or None if it has none."""
        return self._ready.get(group)

    def in_progress(self, group: str) -> int:
        return self._in_progress.get(group) or 0

    def in_flight(self, group: str) -> int:
        count = self._in_progress.get(group)
        return count - (self._retrying.get(group) or 0) if count else 0

    def ready_count(self, group: str) -> int:
        ready = self._ready.get(group)
        return 0 if ready is None else len(ready.waiting) + bool(ready.active) - (self._delayed.get(group) or 0)

    def positions(self, group: str, after: int = 0) -> Iterator[int]:
        """Yields the positions above `after` of a group's active and waiting messages, in ascending order."""
        if (ready := self._ready.get(group)) is None:
            return iter(())
        return merge([ready.active] if ready.active > after else [], ready.positions(after))

    def name_parts(self) -> Iterator[list[str]]:
        return map(list, [*self._ready.parts])

    def is_free(self, group: str, ready: MessageGroup) -> bool:
        """Returns True if the message group has no active message and no message in progress."""
        return group not in self._in_progress and not ready.active

    def set_active(self, ready: MessageGroup, position: int, priority: int) -> None:
        self._stop_waiting(ready, position, priority)
        ready.active = position

    def park(self, group: str, ready: MessageGroup, priority: int) -> None:
        """Makes the active message wait again, although it stays in its lane."""
        position = self.parked[group, priority] = ready.active
        self.passed.discard(position)
        self.note_waiting((position,))
        self._wait(group, position - priority * POSITIONS)
        ready.active = 0

    def take_parts(self) -> list[object]:
        """Returns the data in small parts, for the caller to free gradually. Do not use this object afterwards."""
        tables = (self._in_progress, self._retrying, self._delayed, self._ready, self._waiting)
        return [*self._ids.parts.values(), *(part for table in tables for part in table.take_parts())]

    def _wait(self, group: str, rank: int) -> None:
        ready = self._ready.get(group)
        if ready is None:
            self._ready[group] = MessageGroup(0, (rank,))
            return
        ranks = ready.waiting
        if not isinstance(ranks, tuple):
            ranks.add(rank)
        elif len(ranks) >= TUPLE_MAX:
            ready.waiting = SortedSet(ranks)
            ready.waiting.add(rank)
        elif not ranks or rank > ranks[-1]:
            ready.waiting = (*ranks, rank)
        else:
            index = bisect_left(ranks, rank)
            ready.waiting = (*ranks[:index], rank, *ranks[index:])

    def _stop_waiting(self, ready: MessageGroup, position: int, priority: int, *, is_ready: bool = True) -> None:
        if position in self._unsorted:
            self._unsorted.remove(position)
        elif is_ready:
            self._waiting.remove(position)
        ranks, rank = ready.waiting, position - priority * POSITIONS
        if not isinstance(ranks, tuple):
            ranks.remove(rank)
        elif ranks[0] == rank:
            ready.waiting = ranks[1:]
        else:
            index = bisect_left(ranks, rank)
            ready.waiting = ranks[:index] + ranks[index + 1 :]

    def _sort(self) -> None:
        self._waiting.add_all(sorted(self._unsorted))
        self._unsorted.clear()


def _is_in_progress(message: Message) -> bool:
    """Returns True if the message is in flight or waits for a retry. An initial delay does not count."""
    return message.state == IN_FLIGHT or (message.state == DELAYED and message.receipt > 0)
