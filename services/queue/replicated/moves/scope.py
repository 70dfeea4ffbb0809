"""The *scope* of a running move: the messages that were in its queue at the start.

The scope counts how many of them are ready, and the move is complete when that number is 0. A number of messages to
move would not be enough, because a newer message can get ahead of an older one.

A *selective* move takes only the dead letters of one source, or the messages of an earlier mark. Counting these would
need a scan. So its number is an upper bound, and the move is also complete at the end of its walk (see `walking`).
"""

from typing import Any, NamedTuple

from msgspec import Struct, field

from mufakat_server.common.structures.sorted_set import SortedSet

from ..indexes.queue import Queue
from ..model.details import NO_DETAILS
from ..model.messages import READY, Message


class Walk(NamedTuple):
    """The place of a walk: the last position and the last id that it has passed."""

    position: int = 0
    after_id: int = 0
    #: The first message that the walk has skipped, or 0 if something has changed since that may let it continue.
    #: Before `SKIPPING_SINCE`, the message at which it waits.
    blocked_id: int = 0


class MoveScope(Struct):
    """The `Watcher` and the `Drain` of its queue."""

    #: The next unused message id and the cluster time at the start of the move.
    before_id: int
    began_ms: int
    #: The number of ready messages in the scope.
    ready: int
    #: If not empty, the scope has only this message group.
    group: str = ""
    #: In a queue with limits, the message groups in which a message of the scope was seen waiting.
    #: A pause, a hold, a limit or a newer message with a higher priority can keep it from being offered.
    #: None for a move of one group, and for a selective one.
    waiting_groups: SortedSet[str] | None = None
    walk: Walk = Walk()
    #: If true, no message enters the scope later, so one walk finds all.
    is_selective: bool = False
    #: If not empty, the scope has only the messages that became dead letters in this queue.
    source: str = ""
    #: The last stamp at the start or at the mark. None ignores the stamps.
    last_stamp: int | None = None
    #: The blocked message groups that the current walk has skipped.
    skipped: SortedSet[str] = field(default_factory=SortedSet)

    def on_changed(self, queue: Queue, message_id: int, old: Message | None, new: Message | None) -> None:
        is_included = new is not None and self.includes(message_id, new)
        self.ready += is_included - (old is not None and self.includes(message_id, old))
        if old is None or old.state == READY or (new is not None and new.state == old.state):
            return
        if self.skipped and (is_included or old.group in self.skipped):
            # The message has returned behind the walk, or may have stopped blocking its group.
            self.walk = self.walk._replace(blocked_id=0)

    @property
    def has_walked(self) -> bool:
        """True if the walk has skipped a group, and has reached its end."""
        return self.walk.after_id >= self.before_id

    def goes_first(self, queue: Queue, message_id: int, message: Message) -> bool:
        # Otherwise a slow move would never finish the message's group, because newer messages would be ahead.
        return not self.group and queue.ready > self.ready and self.includes(message_id, message)

    def note_waiting(self, group: str, first_position: int) -> None:
        if self.waiting_groups is not None and first_position < self.before_id and group not in self.waiting_groups:
            self.waiting_groups.add(group)

    def note_withdrawn(self, message_id: int, message: Message) -> None:
        if self.includes(message_id, message):
            self.walk = self.walk._replace(position=min(self.walk.position, message.position(message_id) - 1))

    def rows(self, groups_max: int) -> list[list[Any]]:
        """Returns the fields for a snapshot, once for each `groups_max` of the `waiting_groups`."""
        first = self.before_id, self.began_ms, self.ready, self.group
        last = [*self.walk], self.is_selective, self.source, self.last_stamp
        if self.waiting_groups is None:
            return [[*first, None, *last]]
        names = [*self.waiting_groups]
        return [[*first, names[at : at + groups_max], *last] for at in range(0, len(names) or 1, groups_max)]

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


def scope_of(queue: Queue) -> MoveScope | None:
    """Returns the scope of the running move from this queue. A new queue with the name of a deleted one has none."""
    return queue.drain if isinstance(queue.drain, MoveScope) else None


def set_scope(queue: Queue, scope: MoveScope | None) -> None:
    others = tuple(each for each in queue.watchers if not isinstance(each, MoveScope))
    queue.watchers, queue.drain = others if scope is None else (*others, scope), scope
