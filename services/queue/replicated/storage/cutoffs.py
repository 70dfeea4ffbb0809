"""The *cutoff* of a queue decides which messages a running purge, delete or redrive affects.

Such a command takes several log entries. Its `before_id` excludes new messages. But an old id can also enter the
queue or the state later, for example by a move or a nack. Such a message takes the next unused id as its *serial*.
Any other message's serial is its id. The command affects only serials below its `before_id`. A message keeps its
serial if it changes between two states that are being purged, so a purge of ready and delayed messages does not miss
one whose delay ends.

A delete removes its queue in the first entry. The remaining messages are *leftovers*. They keep the queue's name, but
clients cannot see them. The later entries only free their memory. Until then, a leftover counts towards the bytes of
the Raft group, and keeps its deadline and its consumer. Changing those would take one visit per message.
"""

from msgspec import Struct, field

from ..model.messages import Message


class Cutoff(Struct):
    """A message is affected if its serial is below the number. Snapshots omit cutoffs, because sweeps imply them."""

    #: For any running command.
    before_id: int = 0
    #: For the deletes only.
    deleted: int = 0
    #: For the purges only, by message group and state. The group "" stands for the whole queue.
    purged: dict[tuple[str, int], int] = field(default_factory=dict)

    def purges(self, message_id: int, message: Message) -> bool:
        purged, state = self.purged, message.state
        if not purged:
            return False
        return message.serial(message_id) < max(purged.get(("", state), 0), purged.get((message.group, state), 0))


#: The cutoff of a queue without such a command. Never change it.
NO_CUTOFF = Cutoff()
