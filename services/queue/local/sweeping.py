"""Runs a sweep for a request.

The leader finishes every sweep (`leader.sweeps`). A request that waits for the end also proposes steps, so it does
not depend on the leader's polling.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from mufakat_server.raft.errors import NotKnownToAll, OutcomeUnknown, RaftError, Stopping
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.command import ResultT
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.base.replicated.versions import JOBS_SINCE

from ..replica import features_of
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import Purge, Redrive
from ..replicated.model.messages import WAITING
from ..replicated.model.results import SweepResult
from ..replicated.sweeps import old
from ..replicated.sweeps.commands import COUNTED, ContinueSweep, CountField, StartSweep, SweepStep, fields_of
from ..replicated.sweeps.state import SweepRecord

#: How long a request retries one step, which covers an election, and the pause between the attempts.
RETRY_S_MAX = 10.0
RETRY_PAUSE_S = 0.1


async def run_sweep(
    call: Call[QueueMachine], step: SweepStep, *, background: bool = False, as_of: tuple[int, ...] = ()
) -> SweepResult:
    """Runs the sweep that begins with `step`. Returns the result of a step, with the count of all steps.

    With `background`, returns after the first step. The result then has a `sweep_id` if the sweep continues. A retry
    with the same idempotency key joins the sweep of the first attempt.

    Before a purge, the caller must make a linearizable read. Another node may just have acknowledged a redrive.

    `propose` cannot see the fields of the step, so a field above the floor needs a check of the log version here.
    """
    node = call.node()
    if isinstance(step, Purge):
        if node.machine.version < JOBS_SINCE and max(step.states) >= WAITING:
            raise NotKnownToAll()
        await _wait_redrives(call, step)
    command = StartSweep(step.OP, fields_of(step), as_of)
    result = await call.replicate_at(node, command, command if as_of else step)
    if background or "sweep_id" not in result:
        return result
    return await _wait_end(node, result.copy(), COUNTED[type(step)])


async def wait_old_deletes(call: Call[QueueMachine], name: str) -> None:
    """Waits for the deletes of older log versions, because their last step would erase the queue's settings."""
    for sweep in old.running_deletes(features_of(call.node()).sweeps, name):
        await _wait_earlier(call, sweep)


async def _wait_redrives(call: Call[QueueMachine], purge: Purge) -> None:
    """Waits for the redrives that overlap a purge. It would treat the messages that they have not reached as dead."""
    for sweep in features_of(call.node()).sweeps.of(purge.queue):
        step = sweep.next_step
        overlaps = isinstance(step, Redrive) and (not purge.group or step.group in ("", purge.group))
        # A retry only joins its first attempt, which has already waited.
        if overlaps and not call.has_known_key():
            await _wait_earlier(call, sweep)


async def _wait_earlier(call: Call[QueueMachine], sweep: SweepRecord) -> None:
    """Runs the sweep of another request to its end. Fails at the deadline of `call`, which has had no effect yet."""
    while sweep.id in features_of(call.node()).sweeps.running:
        await call.replicate_without_key(ContinueSweep(sweep.id))


async def _wait_end(node: Replica[QueueMachine], result: SweepResult, counted: CountField) -> SweepResult:
    sweep_id = int(result.pop("sweep_id"))
    del result["count"]
    while (sweep := features_of(node).sweeps.get(sweep_id)) is not None:
        if not sweep.is_running:
            result[counted] = sweep.done
            if sweep.limit:
                result["limit"] = sweep.limit
            return result
        await _retry(partial(propose, node, ContinueSweep(sweep_id)))
    raise OutcomeUnknown("the sweep has ended, and its result is no longer stored")


async def _retry(attempt: Callable[[], Awaitable[ResultT]]) -> ResultT:
    """Retries a later step. Earlier steps have taken effect, so the only possible failure is `OutcomeUnknown`."""
    clock = asyncio.get_running_loop().time
    until_s = clock() + RETRY_S_MAX
    while True:
        try:
            return await attempt()
        except RaftError as error:
            if isinstance(error, Stopping) or clock() >= until_s:
                raise OutcomeUnknown("the sweep has started, but has not ended") from error
        await asyncio.sleep(RETRY_PAUSE_S)
