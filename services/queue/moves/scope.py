"""The *scope* of a running move: the messages that were in its queue at the start.

The queue counts how many of them are ready, and the move is complete when that number is 0. A number of messages to
move would not be enough, because a newer message can get ahead of an older one.
"""

from typing import Any

from msgspec import Struct

from mufakat_server.common.structures.sorted_set import SortedSet

from ..replicated.messages import READY, Message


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

    def note_waiting(self, group: str, first_position: int) -> None:
        if self.waiting_groups is not None and first_position < self.before_id and group not in self.waiting_groups:
            self.waiting_groups.add(group)

    def rows(self, groups_max: int) -> list[list[Any]]:
        """Returns the fields for a snapshot, once for each `groups_max` of the `waiting_groups`. Older releases must
        be able to read the scopes of their log versions."""
        fields: list[Any] = [self.before_id, self.began_ms, self.ready]
        if self.waiting_groups is None:
            return [[*fields, self.group] if self.group else fields]
        names = [*self.waiting_groups]
        return [[*fields, "", names[first : first + groups_max]] for first in range(0, len(names) or 1, groups_max)]

    def includes(self, message_id: int, message: Message) -> bool:
        """Returns True for a ready message in the scope. A message that returns from another queue keeps its id,
        but gets a new arrival time and a new position in its message group. So it is not moved again."""
        if message.state != READY or (self.group and message.group != self.group):
            return False
        if message.details is not None and message.details.group:
            return (message.details.position or message_id) < self.before_id
        return message_id < self.before_id and message.ready_ms <= self.began_ms


def restored_scope(
    earlier: MoveScope | None,
    before_id: int,
    began_ms: int,
    ready: int,
    group: str = "",
    waiting: list[str] | None = None,
) -> MoveScope:
    """Restores one of the `MoveScope.rows`. `earlier` is the result of the row before it."""
    scope = earlier or MoveScope(before_id, began_ms, ready, group, None if waiting is None else SortedSet())
    if scope.waiting_groups is not None and waiting:
        scope.waiting_groups.add_all(waiting)
    return scope
