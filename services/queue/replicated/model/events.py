"""The events that the queue state machine emits for the listeners of its node."""

from collections.abc import Sequence

from mufakat_server.raft.events import Topic

from .commands import Dequeue, DequeueFromSet
from .results import DeliveryResult

#: This event makes the leader look up the earliest date again. It is emitted when dates are added or reached.
DATES_TOPIC = Topic[None]("queue.dates")

#: A dequeue and the messages that it got. It is emitted for a limited queue, and for a set that delivered
#: nothing or a message of a limited queue.
DEQUEUED_TOPIC = Topic[tuple[Dequeue | DequeueFromSet, Sequence[DeliveryResult]]]("queue.dequeued")

#: The id of a job that has ended, or the negated id of such a batch. It is emitted only for `QueueStore.awaited`.
ENDED_TOPIC = Topic[int]("queue.ended")

#: The name of a queue that can deliver more messages than before.
READY_TOPIC = Topic[str]("queue.ready")
