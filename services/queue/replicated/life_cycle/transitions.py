"""The changes of one message: requeuing, snoozing, dead-lettering and expiry.

Nothing here reads a clock: time is an argument. The "log version" selects the rules by which all replicas apply
log entries. The `*_SINCE` constants keep the old behavior for entries of older versions.
"""

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import (
    AGES_SINCE,
    ARRIVAL_SINCE,
    DEAD_MARK_SINCE,
    FAILURES_SINCE,
    JOBS_SINCE,
    REQUEUE_SINCE,
    UNANSWERED_SINCE,
)

from ..admission import dead_letters, shares
from ..delivery import views
from ..indexes.queue import Queue
from ..model.commands import Nack
from ..model.details import NO_DETAILS, Failure, shared
from ..model.messages import CANCELLED_MS, DEAD, DELAYED, ENDLESS_MS, IN_FLIGHT, READY, SUSPECT_UNANSWERED, Message
from ..model.results import RequeuedState
from ..storage.records import carried_bytes
from ..storage.store import QueueStore
from . import results

#: The reason in a dead letter whose last attempt timed out. Snapshots store it.
LAST_ATTEMPT_REASON = "the consumer crashed or disconnected during the last attempt"
#: The reason in a dead letter whose own TTL has ended. The reason of its last failure follows. Snapshots store it.
TTL_REASON = "the message's ttl ended after its job had started"


def extend(
    store: QueueStore,
    queue: Queue,
    message_id: int,
    message: Message,
    due_ms: int,
    last_attempt: bool | None = None,
    progress: bytes = b"",
    *,
    is_interrupted: bool = False,
) -> None:
    """Makes the visibility timeout of an in-flight message end at `due_ms`."""
    extended = message.moved(IN_FLIGHT, due_ms, message.receipt, message.deliveries, message.consumer)
    if last_attempt is not None:
        extended = extended.with_details(last_attempt_receipt=message.receipt if last_attempt else 0)
    if is_interrupted:
        extended = extended.with_details(interrupted_receipt=message.receipt)
    if progress:
        extended = results.with_progress(store, queue, extended, progress)
    store.move(queue, message_id, message, extended)


def requeue(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    message_id: int,
    message: Message,
    delay_ms: int = 0,
    *,
    unseen: bool = False,
    is_interrupted: bool = False,
    backs_off: bool = False,
    reason: str = "",
    is_late: bool = False,
    is_abandoned: bool = False,
) -> RequeuedState:
    """Ends a delivery without an ack, and returns the name of the message's new state.

    `unseen` means that the delivery reached no consumer and does not count towards `max_deliveries`. `is_late`
    means that the visibility timeout expired, and `is_abandoned` that the consumer disconnected. For
    `is_interrupted` and `backs_off`, see `Nack`.
    """
    settings = queue.settings
    deliveries = message.deliveries - unseen
    if message.is_cancelled or store.is_expired(queue, message):
        back = _returned(message, READY, 0, unseen=unseen, is_interrupted=is_interrupted)
        if not store.outlasts_ttl(back):
            return _discard(store, queue, message_id, message)
        failure = None if unseen else _failure(store, queue, message, reason, is_late)
        _dead_letter_by_ttl(store, context, queue, message_id, message, deliveries, failure)
        return "dead"
    if is_late and message.is_last_attempt:
        dead_letter(store, context, queue, message_id, message, reason=LAST_ATTEMPT_REASON, is_late=is_late)
        return "dead"
    if settings.max_deliveries and deliveries >= settings.max_deliveries:
        dead_letter(store, context, queue, message_id, message, reason=reason, is_late=is_late)
        return "dead"
    if (settings.retry_ms or backs_off) and not delay_ms and not unseen:
        delay_ms = settings.pause_ms(deliveries, backs_off=backs_off)
    state, due_ms = (DELAYED, context.time_ms + delay_ms) if delay_ms else (READY, 0)
    back = _returned(message, state, due_ms, unseen=unseen, is_interrupted=is_interrupted)
    if not unseen and context.version >= UNANSWERED_SINCE:
        before, count = 0 if back.details is None else back.details.unanswered, 0
        if is_late or is_abandoned:
            # After `SUSPECT_UNANSWERED` timeouts or disconnects in a row, a message is "suspect": it may be
            # crashing its consumers. A consumer processes such a message without other messages.
            # The message also becomes suspect if only one delivery remains. Otherwise another message could
            # crash the consumer during that last delivery, and this message would become a dead letter.
            is_last = deliveries + 1 == settings.max_deliveries
            count = SUSPECT_UNANSWERED if is_last else min(before + 1, SUSPECT_UNANSWERED)
        if count != before:
            back = back.with_unanswered(count)
    if reason:
        back = _with_failure(context, back, _failure(store, queue, message, reason, is_late))
    store.move(queue, message_id, message, back)
    return "delayed" if delay_ms else "ready"


def _returned(message: Message, state: int, due_ms: int, *, unseen: bool, is_interrupted: bool) -> Message:
    """Returns the record of a message that waits again after a delivery."""
    back = message.moved(state, due_ms, message.receipt, message.deliveries - unseen)
    if not unseen and back.details is not None and back.details.snoozed_ms:
        return back.with_details(snoozed_ms=0)
    return back.with_details(has_started=True) if is_interrupted and message.expires_ms else back


def snooze(store: QueueStore, context: ApplyContext, queue: Queue, message: Message, command: Nack) -> RequeuedState:
    """Ends a delivery without using an attempt. `end_delay` later puts the message behind the ready ones."""
    if message.is_cancelled or store.is_expired(queue, message):
        return _discard(store, queue, command.msg_id, message)
    back = message.moved(DELAYED, context.time_ms + max(1, command.delay_ms), message.receipt, message.deliveries - 1)
    first_ms = (back.details or NO_DETAILS).snoozed_ms or max(1, context.time_ms)
    # The consumer has responded, so the message is no suspect.
    back = back.with_details(snoozed_ms=first_ms, unanswered=0, has_started=False)
    if command.hold and message.priority:
        # Otherwise the message would be the first again after each hold, and the others would never run.
        rivals = views.rival_priorities(store.dispatcher, queue, message.group, of_queue=command.hold == "queue")
        back = replace(back, priority=min([message.priority, *rivals]))
    if command.reason:
        back = _with_failure(context, back, _failure(store, queue, message, command.reason, is_late=False))
    store.move(queue, command.msg_id, message, back)
    return "delayed"


def cancel(store: QueueStore, queue: Queue, message_id: int, message: Message) -> None:
    """Removes a message. One that is in flight stays until its delivery ends."""
    if message.state == IN_FLIGHT:
        store.move(queue, message_id, message, replace(message, expires_ms=CANCELLED_MS))
    else:
        store.remove(queue, message_id, message, "cancelled")


def _discard(store: QueueStore, queue: Queue, message_id: int, message: Message) -> RequeuedState:
    """Removes a message that was cancelled or has expired during its delivery."""
    if message.is_cancelled:
        store.remove(queue, message_id, message, "cancelled")
        return "cancelled"
    store.remove(queue, message_id, message, "expired")
    return "expired"


def _with_failure(context: ApplyContext, message: Message, failure: Failure) -> Message:
    if context.version >= DEAD_MARK_SINCE and message.details is not None and message.details.source:
        message = _with_cause(context, message).with_details(is_dead_letter=message.is_dead_letter)
    return message.with_details(failure=failure)


def _with_cause(context: ApplyContext, message: Message) -> Message:
    """Saves the reason and the time of a forwarded dead letter, before a new failure replaces them."""
    if context.version < JOBS_SINCE:
        return message
    if message.is_forwarded:
        return message.with_details(cause=shared(message.cause), died_ms=message.died_ms)
    # Otherwise a failure in the millisecond of its arrival would make it look forwarded.
    return message.with_details(is_dead_letter=False)


def dead_letter(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    message_id: int,
    message: Message,
    *,
    reason: str = "",
    is_late: bool = False,
) -> None:
    """Makes a message a dead letter, in the `dead_letter_queue` if possible and otherwise in its own queue."""
    dead = message.moved(DEAD, 0, message.receipt, message.deliveries)
    if message.details is not None and message.details.source:
        dead = _with_cause(context, dead)
    if reason or context.version >= FAILURES_SINCE:
        since_ms = context.time_ms if context.version >= AGES_SINCE else 0
        dead = dead.with_details(
            failure=_failure(store, queue, message, reason, is_late), since_ms=since_ms, snoozed_ms=0
        )
    _keep_dead(store, context, queue, message_id, message, dead)


def expire(store: QueueStore, context: ApplyContext, queue: Queue, message_id: int, message: Message) -> None:
    """Ends a ready or delayed message that has expired. If its job may be half done, a dead letter shows that."""
    if store.outlasts_ttl(message):
        _dead_letter_by_ttl(store, context, queue, message_id, message, message.deliveries, None)
    else:
        store.remove(queue, message_id, message, "expired")


def _dead_letter_by_ttl(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    message_id: int,
    message: Message,
    deliveries: int,
    failure: Failure | None,
) -> None:
    """`failure` has ended the message's delivery just now. Without it, the last recorded failure is reported."""
    last = failure or (message.details or NO_DETAILS).failure or _failure(store, queue, message, "", is_late=False)
    reason = f"{TTL_REASON}; its last failure: {last.text}" if last.text else TTL_REASON
    reason = shared(shares.fit_reason(store, queue, message, reason))
    dead = message.moved(DEAD, 0, message.receipt, deliveries).with_details(
        failure=replace(last, at_ms=context.time_ms, reason=reason), since_ms=context.time_ms, snoozed_ms=0
    )
    _keep_dead(store, context, queue, message_id, message, dead)


def _keep_dead(
    store: QueueStore, context: ApplyContext, queue: Queue, message_id: int, message: Message, dead: Message
) -> None:
    queue.counters.dead_lettered += 1
    if message_id in store.awaited:
        store.ended.append(message_id)
    if store.tracked and (queue.settings.keep_ms or message.job is not None) and not message.is_forwarded:
        dead = dead.with_job(started_ms=queue.running.get(message_id, 0), attempts=dead.deliveries)
    if not _forward_dead_letter(store, context, queue, message_id, message, dead):
        store.move(queue, message_id, message, dead)


def _forward_dead_letter(
    store: QueueStore, context: ApplyContext, queue: Queue, message_id: int, message: Message, dead: Message
) -> bool:
    """Moves a message to the `dead_letter_queue`. Returns False if that queue is not set, missing or full."""
    to = store.queues.get(queue.settings.dead_letter_queue)
    if to is None or to is queue:
        return False
    before = dead.details or NO_DETAILS
    dedup_id = before.dedup_id if context.version >= REQUEUE_SINCE else ""
    details = before.sent(dedup_id=dedup_id, failure=before.failure, source=queue.name)
    if to.exceeded_limit(1, len(dead.payload) + details.counted_bytes + carried_bytes(queue, dead), context.version):
        return False
    if to.dead_bytes and dead_letters.exceeded(store, to):
        return False
    # The moved message keeps its enqueue time, but gets the full TTL of the new queue.
    ttl_ms = to.settings.message_ttl_ms
    if context.version >= ARRIVAL_SINCE:
        details, ttl_ms = details.changed(arrived_ms=context.time_ms), 0
    elif ttl_ms:
        ttl_ms += context.time_ms - dead.enqueued_ms
    store.transfer(context, queue, message_id, message, to, details, ttl_ms, message.enqueued_ms)
    return True


def on_due(store: QueueStore, context: ApplyContext, message_id: int) -> None:
    """Handles a deadline of a message: the end of its visibility timeout, its delay, its TTL or its `keep`."""
    message = store.messages.get(message_id)
    assert message is not None, message_id
    if store.is_leftover(message_id, message):
        store.remove(None, message_id, message, "deleted")
        return
    queue = store.queues[message.queue]
    if message.state == IN_FLIGHT and message.is_interrupted:
        requeue(store, context, queue, message_id, message, unseen=True, is_interrupted=True)
    elif message.state == IN_FLIGHT:
        requeue(store, context, queue, message_id, message, is_late=True)
    elif message.state == DELAYED and message.due_ms <= context.time_ms:
        end_delay(store, context, queue, message_id, message)
    elif message.is_record:
        store.remove(queue, message_id, message, "expired")
    else:
        expire(store, context, queue, message_id, message)


def end_delay(store: QueueStore, context: ApplyContext, queue: Queue, message_id: int, message: Message) -> None:
    """Makes a delayed message ready, unless it has expired."""
    if store.is_expired(queue, message):
        expire(store, context, queue, message_id, message)
        return
    ready = message.moved(READY, 0, message.receipt, message.deliveries)
    if ready.details is not None and ready.details.arrived_ms == ENDLESS_MS:
        ready = ready.with_details(arrived_ms=context.time_ms)
    elif context.version >= AGES_SINCE:
        ready = ready.with_details(since_ms=context.time_ms)
    if ready.details is not None and ready.details.snoozed_ms:
        # Without a receipt, the message waits for its turn like a new one. A returned message would go first.
        ready = replace(ready, receipt=0)
        if ready.group and not views.is_ordered(store.dispatcher, queue, ready.group):
            ready = ready.with_details(position=store.last_position())
    store.move(queue, message_id, message, ready)


def _failure(store: QueueStore, queue: Queue, message: Message, reason: str, is_late: bool) -> Failure:
    consumer, reason = message.consumer, shared(shares.fit_reason(store, queue, message, reason))
    if consumer is None:
        return Failure(store.time_ms, reason=reason, is_late=is_late)
    return Failure(store.time_ms, shared(consumer.name), shared(consumer.node), reason, is_late)
