"""Runs the steps of a redrive, which requeues dead letters. The rules for `steps` apply."""

from collections.abc import Iterator
from itertools import islice, takewhile

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import DISK_LIMIT_SINCE

from ..indexes.queue import Queue
from ..model.commands import Redrive
from ..model.details import NO_DETAILS
from ..model.limits import TRACKED_COST
from ..model.messages import DEAD, IN_FLIGHT, READY, WAITING, Message
from ..model.results import Limit, SweepResult
from ..storage import by_group
from ..storage.records import carried_bytes
from ..storage.store import QueueStore
from .scanning import is_affected, step_size


def redrive(store: QueueStore, context: ApplyContext, command: Redrive, last_stamp: int | None = None) -> SweepResult:
    """Requeues dead letters at the end of the queue, in id order. `more` is true if another step is needed.

    If the next dead letter does not fit into the queue, the redrive ends, and `limit` names the exceeded setting.
    """
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "moved": 0, "more": False, "before_id": before_id}
    ids = dead_after(store, queue, command, command.after_id)
    moved, after_id, limit = 0, command.after_id, None
    skipped = 0
    for message_id in list(islice(takewhile(before_id.__gt__, ids), step_size(context) // store.removal_cost)):
        dead = store.messages[message_id]
        if not is_affected(message_id, dead, before_id, last_stamp) or store.is_purged(message_id, dead):
            skipped, after_id = skipped + 1, message_id
            continue
        if limit := _requeue(store, context, queue, message_id, dead, queue):
            break
        moved, after_id = moved + 1, message_id
    context.spend(moved + skipped)
    result: SweepResult = {"ok": True, "moved": moved, "more": False, "before_id": before_id}
    if limit:
        return {**result, "limit": limit}
    if command.ids:
        return result
    more = next(dead_after(store, queue, command, after_id), before_id) < before_id
    return {**result, "more": True, "after_id": after_id} if more else result


def redrive_chosen(store: QueueStore, context: ApplyContext, command: Redrive, last_stamp: int | None) -> SweepResult:
    """Like `redrive`, for the `ids` of the command. A forwarded dead letter that waits returns to its source."""
    queue, before_id, budget = store.queues.get(command.queue), command.before_id or store.next_id, step_size(context)
    result: SweepResult = {"ok": True, "moved": 0, "more": False, "before_id": before_id}
    for message_id in sorted({each for each in command.ids if each > command.after_id}):
        if budget <= 0:
            return {**result, "more": True, "after_id": message_id - 1}
        message = store.messages.get(message_id)
        if queue is None or message is None or not _is_chosen(store, command, message_id, message):
            continue
        if not is_affected(message_id, message, before_id, last_stamp):
            continue
        to = queue if message.state == DEAD else store.queues.get((message.details or NO_DETAILS).source)
        if to is None:
            continue
        if limit := _requeue(store, context, queue, message_id, message, to):
            return {**result, "limit": limit}
        budget -= store.removal_cost if to is queue else TRACKED_COST
        result["moved"] += 1
        context.spend(1)
    return result


def _is_chosen(store: QueueStore, command: Redrive, message_id: int, message: Message) -> bool:
    if message.queue != command.queue or command.group not in ("", message.group):
        return False
    if store.is_leftover(message_id, message) or store.is_purged(message_id, message):
        return False
    return message.state == DEAD or (message.state < IN_FLIGHT and message.is_forwarded)


def _requeue(
    store: QueueStore, context: ApplyContext, queue: Queue, message_id: int, dead: Message, to: Queue
) -> Limit | None:
    """Requeues a dead letter in `to`, or returns the limit that prevents it."""
    size = 0
    if to.settings.has_max_bytes or context.version < DISK_LIMIT_SINCE:
        size = _redriven_bytes(dead) + (0 if to is queue else carried_bytes(queue, dead))
    if limit := to.exceeded_limit(1, size, context.version):
        return limit
    if to is queue:
        store.move(queue, message_id, dead, redriven(store, context, dead, context.time_ms))
    else:
        store.transfer(context, queue, message_id, dead, to, (dead.details or NO_DETAILS).sent(), 0, context.time_ms)
    return None


def dead_after(store: QueueStore, queue: Queue, command: Redrive, after_id: int) -> Iterator[int]:
    """Returns the ids of the dead letters that remain to be redriven, in order."""
    if command.ids:
        chosen = (each for each in sorted(set(command.ids)) if each in queue.dead)
        return (each for each in chosen if command.group in ("", store.messages[each].group))
    return by_group.ids(queue, command.group, DEAD, after_id) if command.group else queue.dead.after(after_id)


def redriven(store: QueueStore, context: ApplyContext, dead: Message, arrived_ms: int) -> Message:
    """Returns the record of a dead letter that is ready again, or that waits for its batch again."""
    before = dead.details or NO_DETAILS
    kept = before.sent(source=before.source, arrived_ms=arrived_ms)
    state = READY
    if before.cause is not None:
        kept = kept.changed(cause=before.cause, died_ms=before.died_ms)
    elif before.job is not None and before.job.waits:
        state = WAITING
    return replace(dead, expires_ms=0, state=state, receipt=0, deliveries=0, details=store.requeued(context, kept))


def _redriven_bytes(dead: Message) -> int:
    """Returns the size of a dead letter without the records of its deliveries, which a redrive removes."""
    if dead.details is None:
        return len(dead.payload)
    return len(dead.payload) + dead.details.changed(failure=None, first_ms=0).counted_bytes
