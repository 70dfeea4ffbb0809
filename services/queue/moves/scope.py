"""The *scope* of a running move: the messages that were in its queue at the start.

The queue counts how many of them are ready, and the move is complete when that number is 0. A number of messages to
move would not be enough, because a newer message can get ahead of an older one.
"""

from msgspec import Struct

from ..replicated.messages import READY, Message


class MoveScope(Struct):
    """Snapshots store the fields in this order."""

    #: The next unused message id and the cluster time at the start of the move.
    before_id: int
    began_ms: int
    #: The number of ready messages in the scope.
    ready: int

    def includes(self, message_id: int, message: Message) -> bool:
        """Returns True for a ready message in the scope. A message that returns from another queue keeps its id,
        but gets a new arrival time and a new position in its message group. So it is not moved again."""
        if message.state != READY:
            return False
        if message.details is not None and message.details.group:
            return (message.details.position or message_id) < self.before_id
        return message_id < self.before_id and message.ready_ms <= self.began_ms
