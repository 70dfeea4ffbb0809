"""Groups: their messages are delivered in order, one after the other, while the groups take turns.

The rule of the file: a group stands in the order of its queue by one message at most, which is then *in line*. The
others wait here, by position. The next comes into line once nothing of the group is under way: with a consumer, or
coming back after a pause. So a group with a million messages takes no more than its turn, and a failing message holds
up only its own group.

The position of a message is its id, unless it was redriven or moved (`Details.position`). A delayed message is here
only if it has `Details.keeps_position`: the rest of its group then cannot overtake it.

All of it follows from the messages and the orders of the queue; snapshots have nothing more.
"""

from bisect import bisect_left
from collections.abc import Sequence

from msgspec import Struct

from mufakat_server.common.large_dict import NumberDict
from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.replicated.messages import DELAYED, IN_FLIGHT, READY, Message
from mufakat_server.services.queue.replicated.sharded_table import SpreadTable

#: Ids of one group that lie in a tuple, which each change copies.
TUPLE_MAX = 64
#: Ids that may wait without a place in the order of all: those of new groups come into line in the same entry.
UNSORTED_MAX = 1024


class MessageGroup(Struct, gc=False):
    """The waiting messages of one group, as positions. The garbage collector can skip it: numbers form no cycle."""

    #: The message by which it stands in the order of the queue; 0: none.
    in_line: int
    #: Those that wait for their turn, in order.
    waiting: tuple[int, ...] | SortedSet[int]

    def first_waiting(self) -> int | None:
        """The position that comes next, apart from one that is in line."""
        ids = self.waiting
        if isinstance(ids, tuple):
            return ids[0] if ids else None
        return ids.first()


class MessageGroups:
    """The groups of one queue. `enter` and `leave` are told of each of their messages."""

    __slots__ = ("_ids", "_ready", "_under_way", "_unsorted", "_waiting")

    def __init__(self) -> None:
        #: How many messages of a group are under way; only groups with any.
        self._under_way: SpreadTable[int] = SpreadTable()
        #: Message ids by position, for the ready messages whose position is not their id.
        self._ids: NumberDict[int] = NumberDict()
        #: Only groups with messages that wait or are in line.
        self._ready: SpreadTable[MessageGroup] = SpreadTable()
        #: The ready messages of all groups that wait, apart from the newest of them.
        self._waiting: SortedSet[int] = SortedSet()
        self._unsorted: set[int] = set()

    @property
    def waiting(self) -> SortedSet[int]:
        """The positions of the ready messages of all groups that wait for their turn."""
        self._sort()
        return self._waiting

    def id_at(self, position: int) -> int:
        """The id of the message that waits at this position."""
        return (self._ids.get(position) or position) if self._ids.parts else position

    def enter(self, group: str, message_id: int, message: Message) -> None:
        """Count a message in, by its state."""
        assert message.details is not None, "it has a group"
        if message.state == READY:
            if message.details.position:
                self._ids[message.details.position] = message_id
            self.enter_ready(group, message.details.position or message_id)
        elif _is_under_way(message):
            self._under_way.set(group, (self._under_way.get(group) or 0) + 1)
        elif message.state == DELAYED and message.details.keeps_position:
            self._wait(group, message_id)

    def enter_ready(self, group: str, position: int) -> None:
        """Count in a message that is ready: it waits."""
        self._unsorted.add(position)
        if len(self._unsorted) > UNSORTED_MAX:
            self._sort()
        self._wait(group, position)

    def note_waiting(self, ids: Sequence[int]) -> None:
        """These wait; their groups are told by `enter_all`."""
        self._unsorted.update(ids)
        if len(self._unsorted) > UNSORTED_MAX:
            self._sort()

    def enter_all(self, group: str, ids: Sequence[int]) -> None:
        """Let messages wait in a group that `note_waiting` knows, by rising id."""
        if group not in self._ready:
            self._ready.set(group, MessageGroup(0, tuple(ids) if len(ids) <= TUPLE_MAX else SortedSet(ids)))
            return
        for message_id in ids:
            self._wait(group, message_id)

    def leave(self, group: str, message_id: int, message: Message) -> bool:
        """Count a message out of its state; gives whether it was ready and waited."""
        assert message.details is not None, "it has a group"
        if _is_under_way(message):
            count = self._under_way.remove(group) - 1
            if count:
                self._under_way.set(group, count)
            return False
        is_ready = message.state == READY
        if not is_ready and not (message.state == DELAYED and message.details.keeps_position):
            return False
        position = message.details.position or message_id
        if message.details.position:
            del self._ids[position]
        ready = self._ready.get(group)
        assert ready is not None, group
        is_in_line = ready.in_line == position
        if is_in_line:
            ready.in_line = 0
        else:
            self._stop_waiting(ready, position, is_ready=is_ready)
        if not ready.in_line and not ready.waiting:
            self._ready.remove(group)
        return is_ready and not is_in_line

    def ready_of(self, group: str) -> MessageGroup | None:
        """The messages of a group that wait or are in line; None if there are none."""
        return self._ready.get(group)

    def is_free(self, group: str, ready: MessageGroup) -> bool:
        """Whether one of its ready messages may come into line."""
        return group not in self._under_way and not ready.in_line

    def line_up(self, ready: MessageGroup, position: int) -> None:
        """This one, which waits, stands for its group in the order of the queue."""
        self._stop_waiting(ready, position)
        ready.in_line = position

    def _wait(self, group: str, position: int) -> None:
        ready = self._ready.get(group)
        if ready is None:
            self._ready.set(group, MessageGroup(0, (position,)))
            return
        positions = ready.waiting
        if not isinstance(positions, tuple):
            positions.add(position)
        elif len(positions) >= TUPLE_MAX:
            ready.waiting = SortedSet(positions)
            ready.waiting.add(position)
        elif not positions or position > positions[-1]:
            ready.waiting = (*positions, position)
        else:
            place = bisect_left(positions, position)
            ready.waiting = (*positions[:place], position, *positions[place:])

    def _stop_waiting(self, ready: MessageGroup, position: int, *, is_ready: bool = True) -> None:
        if position in self._unsorted:
            self._unsorted.remove(position)
        elif is_ready:
            self._waiting.remove(position)
        positions = ready.waiting
        if not isinstance(positions, tuple):
            positions.remove(position)
        elif positions[0] == position:
            ready.waiting = positions[1:]
        else:
            place = bisect_left(positions, position)
            ready.waiting = positions[:place] + positions[place + 1 :]

    def _sort(self) -> None:
        self._waiting.add_all(sorted(self._unsorted))
        self._unsorted.clear()


def _is_under_way(message: Message) -> bool:
    """Whether the rest of the group waits for this one. A message with a delay that nobody was given yet does not
    count: it must not hold up earlier messages."""
    return message.state == IN_FLIGHT or (message.state == DELAYED and message.receipt > 0)
