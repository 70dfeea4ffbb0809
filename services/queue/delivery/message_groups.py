"""The index of a queue's message groups: their ready messages, and how many of their messages are *in progress*.

A message is in progress while it is in flight or waits for a retry. The module `group_turns` has the rules.

The *position* of a message is its sort key, normally its id. A requeued dead letter, or a message moved from another
queue, gets a new position at the end. A message that was enqueued with a delay does not block later messages, unless
its flag `keeps_position` is set.

This state is not in snapshots. It is rebuilt from the queue and its messages when a snapshot is loaded.
"""

from bisect import bisect_left
from collections.abc import Sequence

from msgspec import Struct

from mufakat_server.common.structures.large_dict import NumberDict, TextDict
from mufakat_server.common.structures.sorted_set import SortedSet

from ..replicated.messages import DELAYED, IN_FLIGHT, READY, Message

#: Maximum number of waiting positions in a tuple. Each change copies the tuple, so larger groups use a sorted set.
TUPLE_MAX = 64
#: Maximum number of new positions kept unsorted. Many become active right away and never need sorting.
UNSORTED_MAX = 1024


class MessageGroup(Struct, gc=False):
    """The positions of the messages of one message group. `gc=False` is safe, because numbers form no cycles."""

    #: Position of the active message, or 0.
    active: int
    #: Positions of the waiting messages, sorted.
    waiting: tuple[int, ...] | SortedSet[int]

    def first_waiting(self) -> int | None:
        """Returns the first waiting position, or None. The active message does not count as waiting."""
        ids = self.waiting
        if isinstance(ids, tuple):
            return ids[0] if ids else None
        return ids.first()


class MessageGroups:
    """The message groups of one queue. `enter` and `leave` follow each state change of their messages."""

    __slots__ = ("_ids", "_in_progress", "_ready", "_unsorted", "_waiting")

    def __init__(self) -> None:
        #: Number of messages in progress by message group. Counts of 0 are not stored.
        self._in_progress: TextDict[int] = TextDict(starts_small=True)
        #: Message ids by position, for the ready messages whose position is not their id.
        self._ids: NumberDict[int] = NumberDict()
        #: The message groups that have a waiting or active message.
        self._ready: TextDict[MessageGroup] = TextDict(starts_small=True)
        #: Positions of all messages that are ready but not active. New positions go into `_unsorted` first.
        self._waiting: SortedSet[int] = SortedSet()
        self._unsorted: set[int] = set()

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
            self._wait(group, position)
        elif _is_in_progress(message):
            self._in_progress[group] = (self._in_progress.get(group) or 0) + 1
        elif message.state == DELAYED and message.details.keeps_position:
            self._wait(group, message_id)

    def note_waiting(self, ids: Sequence[int]) -> None:
        """Registers waiting messages from a snapshot. `enter_all` later adds them to their message groups."""
        self._unsorted.update(ids)
        if len(self._unsorted) > UNSORTED_MAX:
            self._sort()

    def enter_all(self, group: str, ids: Sequence[int]) -> None:
        """Adds messages to `group` after `note_waiting` has registered them. The ids must be ascending."""
        if group not in self._ready:
            self._ready[group] = MessageGroup(0, tuple(ids) if len(ids) <= TUPLE_MAX else SortedSet(ids))
            return
        for message_id in ids:
            self._wait(group, message_id)

    def leave(self, group: str, message_id: int, message: Message) -> bool:
        """Unregisters a message from its old state. Returns True if the message was ready but not active."""
        assert message.details is not None, "the message has a message group"
        if _is_in_progress(message):
            count = self._in_progress.pop(group) - 1
            if count:
                self._in_progress[group] = count
            return False
        is_ready = message.state == READY
        if not is_ready and not (message.state == DELAYED and message.details.keeps_position):
            return False
        position = message.details.position or message_id
        if message.details.position:
            del self._ids[position]
        ready = self._ready.get(group)
        assert ready is not None, group
        is_active = ready.active == position
        if is_active:
            ready.active = 0
        else:
            self._stop_waiting(ready, position, is_ready=is_ready)
        if not ready.active and not ready.waiting:
            del self._ready[group]
        return is_ready and not is_active

    def ready_of(self, group: str) -> MessageGroup | None:
        """Returns the waiting and active messages of a message group, or None if it has none."""
        return self._ready.get(group)

    def in_progress(self, group: str) -> int:
        return self._in_progress.get(group) or 0

    def is_free(self, group: str, ready: MessageGroup) -> bool:
        """Returns True if the message group has no active message and no message in progress."""
        return group not in self._in_progress and not ready.active

    def set_active(self, ready: MessageGroup, position: int) -> None:
        self._stop_waiting(ready, position)
        ready.active = position

    def take_parts(self) -> list[object]:
        """Returns the data in small parts, for the caller to free gradually. Do not use this object afterwards."""
        tables = (self._in_progress, self._ready, self._waiting)
        return [*self._ids.parts.values(), *(part for table in tables for part in table.take_parts())]

    def _wait(self, group: str, position: int) -> None:
        ready = self._ready.get(group)
        if ready is None:
            self._ready[group] = MessageGroup(0, (position,))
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
            index = bisect_left(positions, position)
            ready.waiting = (*positions[:index], position, *positions[index:])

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
            index = bisect_left(positions, position)
            ready.waiting = positions[:index] + positions[index + 1 :]

    def _sort(self) -> None:
        self._waiting.add_all(sorted(self._unsorted))
        self._unsorted.clear()


def _is_in_progress(message: Message) -> bool:
    """Returns True if the message is in flight or waits for a retry. An initial delay does not count."""
    return message.state == IN_FLIGHT or (message.state == DELAYED and message.receipt > 0)
