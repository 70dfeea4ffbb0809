"""The *scope* of a running move: the messages that were in its queue at the start.

The queue counts how many of them are ready, and the move is complete when that number is 0. A number of messages to
move would not be enough, because a newer message can get ahead of an older one.

A *selective* move takes only the dead letters of one source, or the messages of an earlier mark. Counting these would
need a scan. So its number is an upper bound, and the move is also complete at the end of its walk (see `walking`).
"""

from typing import Any, NamedTuple

from msgspec import Struct

from mufakat_server.common.structures.sorted_set import SortedSet

from ..replicated.messages import NO_DETAILS, READY, Message


class Walk(NamedTuple):
    """The place of a walk: the last position and the last id that it has passed."""

    position: int = 0
    after_id: int = 0
    #: The next message if its group has stopped the walk, and otherwise 0.
    blocked_id: int = 0


class MoveScope(Struct):
    #: The next unused message id and the cluster time at the start of the move.
    before_id: int
    began_ms: int
    #: The number of ready messages in the scope.
    ready: int
    #: If not empty, the scope has only this message group.
    group: str = ""
    #: In a queue with limits, the message groups in which a message of the scope was seen waiting.
    #: A pause, a hold, a limit or a newer message with a higher priority can keep it from being offered.
    #: None for a move of one group, and for one that began before log version `WAITING_GROUPS_SINCE`.
    waiting_groups: SortedSet[str] | None = None
    #: None for a move that began before log version `WALK_SINCE`.
    walk: Walk | None = None
    #: If true, no message enters the scope later, so one walk finds all.
    is_selective: bool = False
    #: If not empty, the scope has only the messages that became dead letters in this queue.
    source: str = ""
    #: The last stamp at the start or at the mark, if the move has a walk.
    last_stamp: int | None = None

    def note_waiting(self, group: str, first_position: int) -> None:
        if self.waiting_groups is not None and first_position < self.before_id and group not in self.waiting_groups:
            self.waiting_groups.add(group)

    def rows(self, groups_max: int) -> list[list[Any]]:
        """Returns the fields for a snapshot, once for each `groups_max` of the `waiting_groups`. Older releases must
        be able to read the scopes of their log versions."""
        fields: list[Any] = [self.before_id, self.began_ms, self.ready]
        more = [] if self.walk is None else [[*self.walk], self.is_selective, self.source, self.last_stamp]
        if self.waiting_groups is None:
            return [[*fields, self.group, None, *more] if more else [*fields, self.group] if self.group else fields]
        names = [*self.waiting_groups]
        firsts = range(0, len(names) or 1, groups_max)
        return [[*fields, "", names[first : first + groups_max], *more] for first in firsts]

    def includes(self, message_id: int, message: Message) -> bool:
        """Returns True for a ready message in the scope. A message that returns from another queue keeps its id,
        but gets a new arrival time and a new position in its message group. So it is not moved again."""
        if message.state != READY or (self.group and message.group != self.group):
            return False
        if self.is_selective:
            is_of_source = self.source in ("", (message.details or NO_DETAILS).source)
            return is_of_source and message_id < self.before_id and not message.is_stamped_after(self.last_stamp)
        if message.details is not None and message.details.group:
            return (message.details.position or message_id) < self.before_id
        if not message.receipt and message.is_stamped_after(self.last_stamp):
            # The time alone would include a message that has arrived in the millisecond of the start.
            return False
        return message_id < self.before_id and message.ready_ms <= self.began_ms


def restored_scope(
    earlier: MoveScope | None,
    before_id: int,
    began_ms: int,
    ready: int,
    group: str = "",
    waiting: list[str] | None = None,
    walk: list[int] | None = None,
    is_selective: bool = False,
    source: str = "",
    last_stamp: int | None = None,
) -> MoveScope:
    """Restores one of the `MoveScope.rows`. `earlier` is the result of the row before it."""
    scope = earlier or MoveScope(before_id, began_ms, ready, group, None if waiting is None else SortedSet())
    if walk is not None:
        scope.walk, scope.is_selective, scope.source, scope.last_stamp = Walk(*walk), is_selective, source, last_stamp
    if scope.waiting_groups is not None and waiting:
        scope.waiting_groups.add_all(waiting)
    return scope
