"""The steps of sweeps in older log versions.

The module `apply` chooses between these and `steps`. A `Delete` outside a sweep always has the old rule.
"""

from itertools import islice, takewhile

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import REQUEUE_SINCE

from ..indexes.queue import QueueCounters
from ..model.commands import Delete, Redrive
from ..model.details import NO_DETAILS
from ..model.results import SweepResult
from ..model.settings import QueueSettings
from ..storage.store import QueueStore
from . import redriving, steps
from .old_scans import has_dead
from .scanning import step_size
from .state import SweepRecord, Sweeps


def redrive(store: QueueStore, context: ApplyContext, command: Redrive) -> SweepResult:
    """Runs a step of a redrive before `LIMITED_REDRIVE_SINCE`.

    It ignores the limits of the queue, and a dead letter that fails again meanwhile is requeued again. Each message
    gets the queue's TTL as its own.
    """
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "moved": 0, "more": False, "before_id": before_id}
    expires_ms = queue.settings.message_ttl_ms and context.time_ms + queue.settings.message_ttl_ms
    chosen = takewhile(before_id.__gt__, redriving.dead_after(store, queue, command, command.after_id))
    ids = [*islice(chosen, step_size(context))]
    for message_id in ids:
        dead = kept = store.messages[message_id]
        dedup_id = (dead.details or NO_DETAILS).dedup_id
        if dedup_id and context.version < REQUEUE_SINCE and queue.ids.holders_of(dedup_id):
            kept = dead.with_details(dedup_id="")
        store.move(
            queue, message_id, dead, replace(redriving.redriven(store, context, kept, 0), expires_ms=expires_ms)
        )
    context.spend(len(ids))
    more = not command.ids and has_dead(queue, before_id)
    return {"ok": True, "moved": len(ids), "more": more, "before_id": before_id}


def delete(store: QueueStore, context: ApplyContext, command: Delete) -> SweepResult:
    """Runs a step of a delete that began before `SWEEP_SCOPE_SINCE`. Only its last step deletes the queue.

    If messages were enqueued after the first step, the queue survives with them, and its settings are reset.
    """
    result = steps.drop_all(store, context, command)
    if not result.get("deleted") or result["more"]:
        return result
    queue = store.queues[command.queue]
    if queue.bytes:
        store.forget_recent_ids(queue)
        store.configure(context, queue, QueueSettings())
        queue.counters = QueueCounters(enqueued=len(queue))
    else:
        store.forget(queue)
    return result


def running_deletes(sweeps: Sweeps, name: str) -> list[SweepRecord]:
    """Returns the queue's running deletes that follow the old rule. Stored data or a backup may contain one."""
    return [each for each in sweeps.of(name) if isinstance(each.next_step, Delete) and not each.has_scope]
