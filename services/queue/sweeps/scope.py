"""The *scope* of the running sweeps of a queue: the messages that were in their states when these sweeps started.

A sweep's `before_id` excludes new messages. But an old id can also enter the queue or the state later, for example by
a move or a nack. Such a message takes the next unused id as its *serial*. Any other message's serial is its id. A
sweep affects only serials below its `before_id`. A message keeps its serial if it changes between two states that are
being purged, so a purge of ready and delayed messages does not miss one whose delay ends.

A delete removes its queue in the first step. The remaining messages are *leftovers*. They keep the queue's name, but
clients cannot see them. The later steps only free their memory.
"""

from msgspec import Struct

from ..replicated.commands import Delete, Purge
from ..replicated.messages import Message
from .commands import SweepStep


class SweepScope(Struct, frozen=True):
    """The highest `before_id` of a queue's running sweeps, or 0. Snapshots omit it, because the sweeps imply it."""

    before_id: int = 0
    #: The same for the deletes only.
    deleted: int = 0
    #: The same for the purges only, indexed by the state of a message.
    purged: tuple[int, ...] = (0, 0, 0, 0)

    def widened(self, step: SweepStep) -> "SweepScope":
        """Returns the scope that also includes the sweep of `step`."""
        states = step.states if isinstance(step, Purge) else ()
        return SweepScope(
            max(self.before_id, step.before_id),
            max(self.deleted, step.before_id) if isinstance(step, Delete) else self.deleted,
            tuple(max(id, step.before_id) if state in states else id for state, id in enumerate(self.purged)),
        )

    def purges(self, message_id: int, message: Message) -> bool:
        return message.serial(message_id) < self.purged[message.state]


NO_SCOPE = SweepScope()
