"""How messages leave the order of their queues: with a consumer, back from one, as dead letters, or for good.

All of it is made of the few changes of `QueueContents`. Pure: time is an argument.
"""


from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.replicated.contents import REQUEUE_SINCE, QueueContents
from mufakat_server.services.queue.replicated.messages import (
    DEAD,
    DELAYED,
    IN_FLIGHT,
    NO_DETAILS,
    READY,
    SUSPECT_UNANSWERED,
    Details,
    Failure,
    Message,
)
from mufakat_server.services.queue.replicated.state import Queue

#: From this version of the log on, dead letters say how their last delivery ended.
FAILURES_SINCE = 7
#: From this log version on, deliveries that end without an answer are counted.
UNANSWERED_SINCE = 8


class QueueStore(QueueContents):
    """The queues with their messages."""

    def cancel(self, queue: Queue, message_id: int, message: Message) -> None:
        """Forget a message because its sender said so; not a dead one."""
        self.remove(queue, message_id, message)
        queue.counters.purged += 1

    def oldest_dead(self, queue: Queue) -> tuple[int, Message]:
        """The oldest dead letter of a queue that has one."""
        message_id = queue.dead.first()
        assert message_id is not None, queue.name
        message = self.messages.get(message_id)
        assert message is not None, message_id
        return message_id, message

    def drop_oldest_dead(self, queue: Queue) -> None:
        """Forget the oldest dead letter of a queue that has one."""
        self.drop(queue, *self.oldest_dead(queue))

    def take(self, queue: Queue) -> tuple[int, Message] | None:
        """Pop the message that is next in order off its lane; the caller moves or drops it. None where there is none,
        or where so many are too old that the entry has no time for the rest."""
        if not queue.ready:
            return None
        for lane in queue.lanes:
            while (message_id := lane.pop()) is not None:
                message = self.messages.get(message_id)
                if message is None:
                    continue
                assert message.state == READY, (message_id, message.state)
                may_expire = message.expires_ms or queue.settings.message_ttl_ms
                if not may_expire or not self.is_expired(queue, message):
                    return message_id, message
                # Expired, but there was more to do in this entry than it may, or it was not at the head.
                self.drop(queue, message_id, message)
                queue.counters.expired += 1
                self.old_left -= 1
                if self.old_left <= 0:
                    return None
        return None

    def give_back(
        self,
        context: ApplyContext,
        queue: Queue,
        message_id: int,
        message: Message,
        delay_ms: int = 0,
        *,
        unseen: bool = False,
        reason: str = "",
        is_late: bool = False,
        is_abandoned: bool = False,
    ) -> str:
        """A delivery ended without an ack; gives what became of the message. `unseen`: it reached nobody, and
        does not count. `reason` and `is_late` as in `Failure`. `is_abandoned`: its consumer disconnected."""
        settings = queue.settings
        deliveries = message.deliveries - unseen
        if message.is_cancelled:
            self.cancel(queue, message_id, message)
            return "cancelled"
        if self.is_expired(queue, message):
            self.drop(queue, message_id, message)
            queue.counters.expired += 1
            return "expired"
        if settings.max_deliveries and deliveries >= settings.max_deliveries:
            self.bury(context, queue, message_id, message, reason=reason, is_late=is_late)
            return "dead"
        if settings.retry_ms and not delay_ms and not unseen:
            delay_ms = settings.pause_ms(deliveries)
        state, due_ms = (DELAYED, context.time_ms + delay_ms) if delay_ms else (READY, 0)
        back = message.moved(state, due_ms, message.receipt, deliveries)
        if not unseen and context.version >= UNANSWERED_SINCE:
            before, count = 0 if back.details is None else back.details.unanswered, 0
            if is_late or is_abandoned:
                # One more crash of its consumer would make it a dead letter, whichever message causes that crash.
                is_last = deliveries + 1 == settings.max_deliveries
                count = SUSPECT_UNANSWERED if is_last else min(before + 1, SUSPECT_UNANSWERED)
            if count != before:
                back = back.with_unanswered(count)
        if reason:
            back = back.failed(_failure(context, message, reason, is_late))
        self.move(queue, message_id, message, back)
        if delay_ms:
            return "delayed"
        self._tell_of(context, queue, back)
        return "ready"

    def bury(
        self,
        context: ApplyContext,
        queue: Queue,
        message_id: int,
        message: Message,
        *,
        reason: str = "",
        is_late: bool = False,
    ) -> None:
        """Move a message to the dead letters, and on to the queue that is set for them if that takes it."""
        dead = message.moved(DEAD, 0, message.receipt, message.deliveries)
        if reason or context.version >= FAILURES_SINCE:
            dead = dead.failed(_failure(context, message, reason, is_late))
        queue.counters.dead_lettered += 1
        if not self._bury_elsewhere(context, queue, message_id, message, dead):
            self.move(queue, message_id, message, dead)

    def _bury_elsewhere(
        self, context: ApplyContext, queue: Queue, message_id: int, message: Message, dead: Message
    ) -> bool:
        """Whether another queue is set for the dead letters of this one, and has taken the message."""
        to = self.queues.get(queue.settings.dead_letter_queue)
        if to is None or to is queue:
            return False
        before = dead.details or NO_DETAILS
        dedup_id = before.dedup_id if context.version >= REQUEUE_SINCE else ""
        details = Details(before.group, dedup_id, before.failure, before.headers, source=queue.name)
        if to.lacks(1, len(dead.payload) + details.counted_bytes):
            return False
        # It has failed for a while by now, and is to live there as long as a new message.
        ttl_ms = to.settings.message_ttl_ms
        if ttl_ms:
            ttl_ms += context.time_ms - dead.enqueued_ms
        self.transfer(context, queue, message_id, message, to, details, ttl_ms)
        return True

    def on_due(self, context: ApplyContext, message_id: int) -> None:
        """The calendar popped a message: its visibility or delay ended, or its time to live."""
        message = self.messages.get(message_id)
        assert message is not None, message_id
        queue = self.queues[message.queue]
        if message.state == IN_FLIGHT:
            self.give_back(context, queue, message_id, message, is_late=True)
        elif message.state == DELAYED and message.due_ms <= context.time_ms:
            self.end_delay(context, queue, message_id, message)
        else:
            self.remove(queue, message_id, message)
            queue.counters.expired += 1

    def end_delay(self, context: ApplyContext, queue: Queue, message_id: int, message: Message) -> None:
        """Make a delayed message ready, or drop it if it has expired."""
        if self.is_expired(queue, message):
            self.remove(queue, message_id, message)
            queue.counters.expired += 1
        else:
            self.move(queue, message_id, message, message.moved(READY, 0, message.receipt, message.deliveries))
            self._tell_of(context, queue, message)


def _failure(context: ApplyContext, message: Message, reason: str, is_late: bool) -> Failure:
    """How the present delivery of a message ends."""
    consumer = message.consumer
    if consumer is None:
        return Failure(context.time_ms, reason=reason, is_late=is_late)
    return Failure(context.time_ms, consumer.name, consumer.node, reason, is_late)
