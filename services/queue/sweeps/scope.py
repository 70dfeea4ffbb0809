"""The *scope* of the running sweeps of a queue: the messages that were in their states when these sweeps started.

A sweep's `before_id` excludes new messages. But an old id can also enter the queue or the state later, for example by
a move or a nack. Such a message takes the next unused id as its *serial*. Any other message's serial is its id. A
sweep affects only serials below its `before_id`. A message keeps its serial if it changes between two states that are
being purged, so a purge of ready and delayed messages does not miss one whose delay ends.

A delete removes its queue in the first step. The remaining messages are *leftovers*. They keep the queue's name, but
clients cannot see them. The later steps only free their memory.
"""

from msgspec import Struct, field

from ..replicated.commands import Delete, Purge
from ..replicated.messages import Message
from .commands import SweepStep


class SweepScope(Struct):
    """The highest `before_id` of a queue's running sweeps, or 0. Snapshots omit it, because the sweeps imply it."""

    before_id: int = 0
    #: The same for the deletes only.
    deleted: int = 0
    #: The same for the purges only, by message group and state. The group "" stands for the whole queue.
    purged: dict[tuple[str, int], int] = field(default_factory=dict)

    def widen(self, step: SweepStep, *, has_mark: bool) -> None:
        """Includes the sweep of `step`. A purge with a mark claims no message before it reaches it."""
        self.before_id = max(self.before_id, step.before_id)
        if isinstance(step, Delete):
            self.deleted = max(self.deleted, step.before_id)
        elif isinstance(step, Purge) and not has_mark:
            for state in step.states:
                self.purged[step.group, state] = max(self.purged.get((step.group, state), 0), step.before_id)

    def purges(self, message_id: int, message: Message) -> bool:
        purged, state = self.purged, message.state
        if not purged:
            return False
        return message.serial(message_id) < max(purged.get(("", state), 0), purged.get((message.group, state), 0))


#: The scope of a queue without sweeps. Never widen it.
NO_SCOPE = SweepScope()
