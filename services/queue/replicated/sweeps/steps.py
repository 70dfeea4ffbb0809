"""Runs the steps that remove messages for a purge or a delete, and those that requeue dead letters for a redrive.

Each log entry does one step. If its result has `"more": True`, the caller runs the command again, with the
`after_id` and `before_id` of that result. These bound the message ids that remain to be scanned. The first step sets
`before_id` to the next unused id, so messages that are enqueued later are not affected. The module
`apply` records the next step, and `storage.cutoffs` protects older messages that arrive later.
With the `last_stamp` of a mark, a step also spares the messages that have entered their state since that mark.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import islice, takewhile

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import OWN_SCANS_SINCE

from ..indexes.queue import Queue
from ..model.commands import Delete, Purge, Redrive
from ..model.details import NO_DETAILS
from ..model.messages import DEAD, DELAYED, IN_FLIGHT, READY, Exit, Message
from ..model.results import SweepResult
from ..storage import by_group
from ..storage.store import QueueStore
from . import old_scans, scanning
from .scanning import step_size

ALL_STATES = frozenset((READY, DELAYED, IN_FLIGHT, DEAD))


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
    for message_id in list(islice(takewhile(before_id.__gt__, ids), step_size(context))):
        dead = store.messages[message_id]
        if (
            dead.serial(message_id) >= before_id
            or dead.is_stamped_after(last_stamp)
            or store.is_purged(message_id, dead)
        ):
            skipped, after_id = skipped + 1, message_id
            continue
        if limit := queue.exceeded_limit(1, _redriven_bytes(dead), context.version):
            break
        store.move(queue, message_id, dead, redriven(store, context, dead, context.time_ms))
        moved, after_id = moved + 1, message_id
    context.spend(moved + skipped)
    result: SweepResult = {"ok": True, "moved": moved, "more": False, "before_id": before_id}
    if limit:
        return {**result, "limit": limit}
    if command.ids:
        return result
    more = next(dead_after(store, queue, command, after_id), before_id) < before_id
    return {**result, "more": True, "after_id": after_id} if more else result


def dead_after(store: QueueStore, queue: Queue, command: Redrive, after_id: int) -> Iterator[int]:
    """Returns the ids of the dead letters that remain to be redriven, in order."""
    if command.ids:
        chosen = (each for each in sorted(set(command.ids)) if each in queue.dead)
        return (each for each in chosen if command.group in ("", store.messages[each].group))
    return by_group.ids(queue, command.group, DEAD, after_id) if command.group else queue.dead.after(after_id)


def redriven(store: QueueStore, context: ApplyContext, dead: Message, arrived_ms: int) -> Message:
    """Returns the record of a dead letter that is ready again."""
    before = dead.details or NO_DETAILS
    kept = before.sent(source=before.source, arrived_ms=arrived_ms)
    return replace(dead, expires_ms=0, state=READY, receipt=0, deliveries=0, details=store.requeued(context, kept))


def _redriven_bytes(dead: Message) -> int:
    """Returns the size of a dead letter without the records of its deliveries, which a redrive removes."""
    if dead.details is None:
        return len(dead.payload)
    return len(dead.payload) + dead.details.changed(failure=None, first_ms=0).counted_bytes


def purge(store: QueueStore, context: ApplyContext, command: Purge, last_stamp: int | None = None) -> SweepResult:
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "purged": 0, "more": False, "before_id": before_id, "after_id": 0}
    if command.group and context.version < OWN_SCANS_SINCE:
        return old_scans.purge_group(store, context, queue, command, before_id, last_stamp)
    states = frozenset(command.states)
    return _drop(store, context, queue, "purged", states, before_id, command.after_id, last_stamp, command.group)


def drop_all(store: QueueStore, context: ApplyContext, command: Delete) -> SweepResult:
    """Removes the next messages of a queue for a delete. The caller then deletes the queue.

    Without `force`, the first step fails if messages are in flight.
    """
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "deleted": False, "purged": 0, "more": False, "before_id": before_id, "after_id": 0}
    if queue.in_flight and not command.force and not command.before_id:
        return {"ok": False, "reason": "in_flight", "in_flight": len(queue.in_flight)}
    return {**_drop(store, context, queue, "deleted", ALL_STATES, before_id, command.after_id), "deleted": True}


def drop_leftovers(store: QueueStore, context: ApplyContext, command: Delete, ids: Sequence[int]) -> SweepResult:
    """Runs a later step of a delete. It does not touch a new queue with the same name. See `SweepRecord.ids`."""
    name, after_id, most = command.queue, command.after_id, step_size(context)
    if ids:
        start = bisect_right(ids, after_id)
        chosen, more = ids[start : start + most], start + most < len(ids)
        # A deadline or another delete may have removed some.
        found, after_id = [(each, store.messages[each]) for each in store.messages.existing(chosen)], chosen[-1]
        context.spend(len(chosen))
    else:
        serials, left = range(command.before_id), store.leftovers.get(name, 0)
        found, after_id, more = scanning.scan(store, context, name, ALL_STATES, serials, after_id, most, left)
    for message_id, message in found:
        store.remove(None, message_id, message, "deleted")
    return {"ok": True, "purged": len(found), "more": more, "before_id": command.before_id, "after_id": after_id}


def _drop(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    why: Exit,
    states: frozenset[int],
    before_id: int,
    after_id: int,
    last_stamp: int | None = None,
    group: str = "",
) -> SweepResult:
    if context.version < OWN_SCANS_SINCE:
        return old_scans.drop(store, context, queue, why, states, before_id, after_id, last_stamp)
    found, after_id, more = scanning.find(store, context, queue, group, states, before_id, after_id, last_stamp)
    for message_id, message in found:
        store.remove(queue, message_id, message, why)
    return {"ok": True, "purged": len(found), "more": more, "before_id": before_id, "after_id": after_id}
