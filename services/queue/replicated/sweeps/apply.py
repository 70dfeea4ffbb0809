"""Applies the commands that start and continue a sweep. `steps`, `old` and `life_cycle.delays` have the steps."""

from operator import itemgetter

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import (
    JOBS_SINCE,
    LIMITED_REDRIVE_SINCE,
    OWN_SCANS_SINCE,
    SWEEP_SCOPE_SINCE,
)

from ..indexes.queue import Queue
from ..life_cycle import delays
from ..model.commands import ChangeDelay, Delete, Purge, Redrive
from ..model.limits import SCANNED_PER_ENTRY_MAX, SCANNED_PER_WORK
from ..model.messages import DEAD, IN_FLIGHT
from ..model.results import SweepResult, quota
from ..storage import by_group
from ..storage.preconditions import Mark, is_past
from ..storage.store import QueueStore
from . import old, redriving, steps
from .commands import COUNTED, ContinueSweep, StartSweep, SweepStep, step_after, step_of
from .state import SWEEPS_MAX, SweepRecord, Sweeps


def start_sweep(store: QueueStore, sweeps: Sweeps, context: ApplyContext, command: StartSweep) -> SweepResult:
    if len(sweeps.running) >= SWEEPS_MAX:
        error = quota(f"at most {SWEEPS_MAX} purges, deletes and redrives can run at once; retry later")
        return {**error}
    step, has_scope = step_of(command.op, command.fields), context.version >= SWEEP_SCOPE_SINCE
    queue = store.queues.get(step.queue)
    last_stamp = None
    if command.as_of:
        mark = Mark(*command.as_of)
        if not is_past(store, mark) or (queue is not None and _cannot_spare(store, queue, step, mark)):
            return {"ok": False, "reason": "changed"}
        if not isinstance(step, Delete):
            step, last_stamp = replace(step, before_id=mark.before_id), mark.last_stamp
    count = 0 if queue is None else _count(queue, step)
    ids: list[int] = []
    if has_scope and isinstance(step, Delete):
        result, ids = _delete_at_once(store, sweeps, context, step)
    else:
        result = _run_step(store, sweeps, context, step, last_stamp)
    if not result.get("more"):
        return result
    done = result[COUNTED[type(step)]]
    sweep = SweepRecord(
        step_after(step, result), sweeps.last_id + 1, count, done, has_scope=has_scope, last_stamp=last_stamp, ids=ids
    )
    sweeps.put(sweep)
    return {**result, "sweep_id": str(sweep.id), "count": count}


def continue_sweep(store: QueueStore, sweeps: Sweeps, context: ApplyContext, command: ContinueSweep) -> CommandResult:
    sweep = sweeps.running.get(command.sweep_id)
    if sweep is None:
        return {"ok": True}
    step = sweep.next_step
    if sweep.has_scope and isinstance(step, Delete):
        result = steps.drop_leftovers(store, context, step, sweep.ids)
        # A deadline or another delete can also free a leftover, so the steps may add up to a different number.
        done = min(sweep.done + result["purged"], sweep.count) if result["more"] else sweep.count
    else:
        result = _run_step(store, sweeps, context, step, sweep.last_stamp)
        done = sweep.done + result[COUNTED[type(step)]]
    sweep = replace(sweep, next_step=step_after(step, result), done=done, limit=result.get("limit"))
    if context.version >= SWEEP_SCOPE_SINCE and not isinstance(step, Delete):
        # An older delete cannot get a scope, because its queue may already have new messages.
        sweep = replace(sweep, has_scope=True)
    if result["more"]:
        sweeps.put(sweep)
    else:
        sweeps.end(step.queue, (sweep,))
    return {"ok": True}


def _cannot_spare(store: QueueStore, queue: Queue, step: SweepStep, mark: Mark) -> bool:
    """Returns True if the sweep could affect a message that came after the mark."""
    if isinstance(step, Delete):
        return len(queue) > 0 and queue.counters.last_arrival > mark.before_id + mark.last_stamp
    if isinstance(step, Purge) and IN_FLIGHT in step.states and queue.running:
        # A delivery takes no stamp, because that would slow it down.
        return store.messages[next(reversed(queue.running))].receipt >= mark.before_receipt
    return False


def _run_step(
    store: QueueStore, sweeps: Sweeps, context: ApplyContext, step: SweepStep, last_stamp: int | None
) -> SweepResult:
    match step:
        case Purge():
            return steps.purge(store, context, step, last_stamp)
        case Redrive():
            return redrive(store, context, step, last_stamp)
        case ChangeDelay():
            return delays.change_delay(store, context, step)
        case Delete():
            result = old.delete(store, context, step)
            if step.queue not in store.queues:
                _end_sweeps(sweeps, step.queue)
            return result


def redrive(store: QueueStore, context: ApplyContext, step: Redrive, last_stamp: int | None = None) -> SweepResult:
    if context.version < LIMITED_REDRIVE_SINCE:
        return old.redrive(store, context, step)
    if step.ids and context.version >= JOBS_SINCE:
        return redriving.redrive_chosen(store, context, step, last_stamp)
    return redriving.redrive(store, context, step, last_stamp)


def _delete_at_once(
    store: QueueStore, sweeps: Sweeps, context: ApplyContext, step: Delete
) -> tuple[SweepResult, list[int]]:
    """Deletes the queue in this entry. If messages remain, they become leftovers. Also returns `SweepRecord.ids`."""
    result, ids = steps.drop_all(store, context, Delete(step.queue, step.force)), list[int]()
    if not result["ok"]:
        return result, ids
    if result["more"]:
        queue = store.queues[step.queue]
        if context.version >= OWN_SCANS_SINCE and len(queue) <= SCANNED_PER_ENTRY_MAX:
            waiting = by_group.messages(store, queue, "", steps.ALL_STATES - {IN_FLIGHT})
            ids = sorted([*queue.in_flight, *map(itemgetter(0), waiting)])
            context.spend(len(ids) // SCANNED_PER_WORK)
            result["after_id"] = 0
        store.abandon(queue)
    elif result["deleted"]:
        store.forget(store.queues[step.queue])
    _end_sweeps(sweeps, step.queue)
    return result, ids


def _end_sweeps(sweeps: Sweeps, name: str) -> None:
    """Ends the sweeps of a deleted queue. Otherwise they would continue on a new queue with the same name."""
    sweeps.end(name, [each for each in sweeps.of(name) if not each.frees_leftovers])


def _count(queue: Queue, step: SweepStep) -> int:
    match step:
        case Purge():
            return sum(by_group.count(queue, step.group, state) for state in set(step.states))
        case Redrive():
            # Only a redrive from `JOBS_SINCE` on can need several steps for its ids.
            return len(step.ids) or by_group.count(queue, step.group, DEAD)
        case ChangeDelay():
            return len(queue.delayed)
        case Delete():
            return len(queue)
