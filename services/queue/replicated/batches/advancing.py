"""Gives batches their verdicts, cancels their jobs and forgets them. Each log entry does a limited number of *steps*.

A step is the change of one message or batch. If steps remain, `next_due_ms` asks for another entry immediately.
"""

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext

from ..indexes.queue import Queue
from ..indexes.timers import AT_ONCE_MS
from ..life_cycle import transitions
from ..model.jobs import NO_JOB
from ..model.messages import IN_FLIGHT, READY, UNFINISHED, WAITING, Message
from ..storage.batches import Batch, BatchTable, Verdict
from ..storage.store import QueueStore


def advance(store: QueueStore, context: ApplyContext, steps_max: int) -> None:
    """Works until the entry has done `steps_max` steps. Verdicts go first, because jobs wait for them."""
    table, before = store.batches, context.steps
    while context.steps < steps_max:
        if table.unjudged:
            batch = table[table.unjudged.popitem(last=False)[0]]
            if table.needs_verdict(batch):
                _conclude(store, context, table.writable(batch.id))
        elif (timer := table.timers.first()) is not None and timer[0] <= context.time_ms:
            _on_idle(store, context, table.writable(timer[1]))
        elif table.cancelling:
            _cancel_next(store, context, *table.cancelling.popitem(last=False))
        else:
            break
        context.steps += 1
    context.spend(context.steps - before)


def next_due_ms(table: BatchTable) -> int | None:
    if table.unjudged or table.cancelling:
        return AT_ONCE_MS
    timer = table.timers.first()
    return None if timer is None else timer[0]


def _on_idle(store: QueueStore, context: ApplyContext, batch: Batch) -> None:
    if batch.verdict and not batch.holders:
        store.garbage += store.batches.forget(batch)
    else:
        _conclude(store, context, batch)


def _conclude(store: QueueStore, context: ApplyContext, batch: Batch) -> None:
    """Gives the verdict to a batch without unfinished members, and ends the waiting of its final messages."""
    if not batch.verdict:
        batch.verdict, batch.ended_ms = _verdict_of(store.batches, batch), context.time_ms
        if -batch.id in store.awaited:
            store.ended.append(-batch.id)
    for place in range(batch.final_count):
        if batch.outcomes[place] == WAITING:
            context.steps += 2
            _end_waiting(store, context, batch, place)
    store.batches.on_changed(batch, context.time_ms)
    store.batches.unjudged.pop(batch.id, None)


def _verdict_of(table: BatchTable, batch: Batch) -> Verdict:
    if table.is_cancelled(batch):
        return "cancelled"
    return "failed" if batch.failed or not batch.is_closed else "succeeded"


def _end_waiting(store: QueueStore, context: ApplyContext, batch: Batch, place: int) -> None:
    message_id, when = batch.ids[place], batch.keys[place]
    message = store.messages[message_id]
    if store.is_leftover(message_id, message):
        store.remove(None, message_id, message, "deleted")
        return
    queue = store.queues[message.queue]
    if store.is_purged(message_id, message):
        store.remove(queue, message_id, message, "purged")
    elif store.batches.is_cancelled(batch):
        store.remove(queue, message_id, message, "cancelled")
    elif when in (batch.verdict, "ended"):
        _release(store, context, queue, message_id, message)
    elif when == "failed":
        store.remove(queue, message_id, message, "skipped")
    else:
        transitions.dead_letter(store, context, queue, message_id, message, reason=_failure_of(batch))


def _failure_of(batch: Batch) -> str:
    """Snapshots store this text."""
    if not batch.failed:
        return "its batch has failed: it was not closed, and was idle for a day"
    return f"its batch has failed: {batch.failed} of {batch.member_count} members did not succeed"


def _release(store: QueueStore, context: ApplyContext, queue: Queue, message_id: int, message: Message) -> None:
    assert message.details is not None, "a final message has a job"
    job, now_ms = message.details.job or NO_JOB, context.time_ms
    details = store.requeued(context, message.details.changed(job=replace(job, waits=False), arrived_ms=now_ms))
    ready = replace(message, state=READY, expires_ms=job.ttl_ms and now_ms + job.ttl_ms, details=details)
    store.move(queue, message_id, message, ready)


def begin_cancel(store: QueueStore, context: ApplyContext, batch_id: int) -> None:
    """Cancels the final messages now, and the members in later steps."""
    batch = store.batches.writable(batch_id)
    batch.is_cancelled = True
    for place in range(batch.final_count):
        if batch.outcomes[place] in (UNFINISHED, WAITING):
            context.steps += 1
            _cancel_job(store, batch.ids[place])
    if batch.unfinished:
        store.batches.cancelling[batch_id] = batch.final_count
    elif not batch.verdict:
        store.batches.on_changed(batch, context.time_ms)


def _cancel_next(store: QueueStore, context: ApplyContext, batch_id: int, place: int) -> None:
    """Cancels one member. The batch then goes to the end of the line, so that a large one delays no other."""
    batch = store.batches[batch_id]
    if (place := batch.outcomes.find(UNFINISHED, place)) < 0:
        return
    store.batches.cancelling[batch_id] = place + 1
    if batch.ids[place] < 0:
        begin_cancel(store, context, -batch.ids[place])
    else:
        _cancel_job(store, batch.ids[place])


def _cancel_job(store: QueueStore, message_id: int) -> None:
    message = store.messages[message_id]
    if store.is_leftover(message_id, message):
        store.remove(None, message_id, message, "deleted")
    elif message.state != IN_FLIGHT or not message.is_cancelled:
        transitions.cancel(store, store.queues[message.queue], message_id, message)
