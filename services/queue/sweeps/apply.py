"""Applies the commands that start and continue a sweep. The modules `sweeps` and `delays` implement the steps."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext

from ..replicated import delays, sweeps
from ..replicated.capacity import Capacity, quota
from ..replicated.commands import ChangeDelay, Delete, Purge, Redrive
from ..replicated.life_cycle import QueueStore
from ..replicated.messages import DEAD
from ..replicated.state import Queue
from .commands import COUNTED, ContinueSweep, StartSweep, SweepStep, step_after, step_of
from .state import SWEEPS_MAX, SweepRecord

Answer = dict[str, Any]


def start_sweep(store: QueueStore, capacity: Capacity, context: ApplyContext, command: StartSweep) -> Answer:
    if len(store.sweeps.running) >= SWEEPS_MAX:
        return quota(f"the group runs at most {SWEEPS_MAX} purges, deletes and redrives at one time; retry later")
    step = step_of(command.op, command.fields)
    queue = store.queues.get(step.queue)
    count = 0 if queue is None else _count(queue, step)
    result = _run_step(store, capacity, context, step)
    if not result.get("more"):
        return result
    sweep = SweepRecord(step_after(step, result), store.sweeps.last_id + 1, count, result[COUNTED[type(step)]])
    store.sweeps.put(sweep)
    return {**result, "sweep_id": str(sweep.id), "count": count}


def continue_sweep(store: QueueStore, capacity: Capacity, context: ApplyContext, command: ContinueSweep) -> Answer:
    sweep = store.sweeps.running.get(command.sweep_id)
    if sweep is not None:
        step = sweep.next_step
        result = _run_step(store, capacity, context, step)
        sweep = replace(sweep, next_step=step_after(step, result), done=sweep.done + result[COUNTED[type(step)]])
        store.sweeps.put(replace(sweep, is_running=result["more"], limit=result.get("limit")))
    return {"ok": True}


def _run_step(store: QueueStore, capacity: Capacity, context: ApplyContext, step: SweepStep) -> Answer:
    match step:
        case Purge():
            return sweeps.purge(store, context, step)
        case Redrive():
            return sweeps.redrive(store, context, step)
        case ChangeDelay():
            return delays.change_delay(store, capacity, context, step)
        case Delete():
            result = sweeps.delete(store, context, step)
            if step.queue not in store.queues:
                # Otherwise a second delete would continue on a new queue with the same name.
                for other in [each for each in store.sweeps.running.values() if each.next_step.queue == step.queue]:
                    store.sweeps.put(replace(other, is_running=False))
            return result


def _count(queue: Queue, step: SweepStep) -> int:
    match step:
        case Purge():
            return sweeps.count_live(queue, frozenset(step.states)) + (len(queue.dead) if DEAD in step.states else 0)
        case Redrive():
            return len(queue.dead)
        case ChangeDelay():
            return len(queue.delayed)
        case Delete():
            return len(queue)


HANDLERS: dict[type, Callable[[QueueStore, Capacity, ApplyContext, Any], Answer]] = {
    StartSweep: start_sweep,
    ContinueSweep: continue_sweep,
}
