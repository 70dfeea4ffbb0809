"""Runs the steps that remove messages for a purge or a delete. `redriving` has those of a redrive.

Each log entry does one step. If its result has `"more": True`, the caller runs the command again, with the
`after_id` and `before_id` of that result. These bound the message ids that remain to be scanned. The first step sets
`before_id` to the next unused id, so messages that are enqueued later are not affected. The module
`apply` records the next step, and `storage.cutoffs` protects older messages that arrive later.
With the `last_stamp` of a mark, a step also spares the messages that have entered their state since that mark.
"""

from bisect import bisect_right
from collections.abc import Sequence

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import OWN_SCANS_SINCE

from ..indexes.queue import Queue
from ..model.commands import Delete, Purge
from ..model.messages import Exit, State
from ..model.results import SweepResult
from ..storage.store import QueueStore
from . import old_scans, scanning
from .scanning import step_size

ALL_STATES = frozenset(map(int, State))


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
    name, after_id, most = command.queue, command.after_id, step_size(context) // store.removal_cost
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
