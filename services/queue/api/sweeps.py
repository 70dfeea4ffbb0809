"""API operations that process a whole queue: redrive, purge and delete."""

import asyncio
from itertools import islice
from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.services.base.api.answers import Answer, NotDone, NotKept, done_of, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import Operations, fields, get, post

from .. import GROUP
from ..local.sweeping import run_sweep
from ..replica import features_of, store_of
from ..replicated.machine import QueueMachine
from ..replicated.model import commands
from ..replicated.model.messages import DEAD
from ..replicated.model.results import Limit, SweepResult
from ..replicated.storage import by_group
from ..replicated.sweeps.commands import group_of
from ..replicated.sweeps.state import SweepRecord
from . import bodies
from .missing import NoQueue, describe_missing, is_missing
from .operations import check_queue_name
from .preconditions import Changed, parse_mark

#: Maximum number of sweeps or schedules in a response.
LISTED_MAX = 100
#: Number of schedules that a delete checks before it lets other tasks run.
SCHEDULES_PER_SLICE = 2_000
#: Delay of the response if no dead letter fits. It slows down programs that redrive until `dead` is 0.
FULL_PAUSE_S = 0.25

logger = get_logger("services.queue")

queue = Operations(GROUP)


class Swept(Answer, kw_only=True):
    #: Set if the operation continues in the background. `count` is then the number of messages that it has found.
    sweep_id: str | UnsetType = UNSET
    count: int | UnsetType = UNSET


class Moved(Swept, kw_only=True):
    """`moved` is the number of dead letters that were requeued, and `dead` is the number that remain, in the `group`
    if the request has one. If the queue became full, `limit` names the setting that has stopped the redrive."""

    moved: int
    dead: int
    limit: Limit | UnsetType = UNSET


class NotRedriven(NoQueue, kw_only=True):
    """The queue does not exist."""

    moved: int = 0
    dead: int = 0


class Purged(Swept, kw_only=True):
    """`purged` is the number of removed messages."""

    purged: int


class NotPurged(NoQueue, kw_only=True):
    """The queue does not exist."""

    purged: int = 0


class Deleted(Swept, kw_only=True):
    """`deleted` is false if the queue did not exist. `schedules` names up to 100 schedules that will recreate it."""

    deleted: bool
    purged: int
    schedules: list[str] | UnsetType = UNSET


class InFlight(NotDone, kw_only=True):
    """The queue has messages in flight, and `force` was not set."""

    reason: Literal["in_flight"]
    in_flight: int


class Sweep(Struct, kw_only=True):
    """The progress of a sweep. `count` is at least the number of its messages, and `done` the number processed."""

    sweep_id: str
    operation: str
    state: Literal["running", "completed"]
    count: int
    done: int
    limit: Limit | UnsetType = UNSET
    group: str | UnsetType = UNSET


class SweepList(Answer, kw_only=True):
    """Up to 100 sweeps: first the running ones, then those that have ended most recently."""

    sweeps: list[Sweep]


class RedriveResult(SweepResult):
    #: Number of dead letters that remain.
    dead: int


@queue.answers(
    "queue.redrive",
    post("/queue/redrive"),
    names=fields("queue"),
    refuses=WRITE,
    right="admin",
    example={"queue": "jobs"},
)
async def redrive(call: Call[QueueMachine], body: bodies.RedriveBody) -> Moved | NotRedriven | Changed | NotKept:
    """Requeue all dead letters of a queue, or only those of a `group` or in `msg_ids`.

    In a dead-letter queue, `msg_ids` also sends waiting messages back to their source. The redrive ends early if
    the queue becomes full. It continues if the client disconnects. A retry with the same `Idempotency-Key` waits
    for the first attempt and returns its count.
    """
    check_queue_name(call, body.queue)
    ids = tuple(map(bodies.message_id_of, body.msg_ids or ()))
    group = bodies.only_group(body.group, call.context.settings.name_bytes_max)
    command, as_of = commands.Redrive(body.queue, ids=ids, group=group), parse_mark(body.as_of)
    if await is_missing(call, body.queue):
        return NotRedriven(detail=describe_missing(body.queue))
    result = await run_sweep(call, command, background=body.background, as_of=as_of)
    if not result["ok"]:
        return to_answer(result, Moved, Changed)
    if "limit" in result and not result["moved"]:
        await asyncio.sleep(FULL_PAUSE_S)
    left = store_of(call.node()).queues.get(body.queue)
    with_dead: RedriveResult = {**result, "dead": 0 if left is None else by_group.count(left, group, DEAD)}
    return done_of(with_dead, Moved)


@queue.answers(
    "queue.purge",
    post("/queue/purge"),
    names=fields("queue"),
    refuses=WRITE,
    right="admin",
    example={"queue": "jobs", "state": "dead"},
)
async def purge(call: Call[QueueMachine], body: bodies.PurgeBody) -> Purged | NotPurged | Changed | NotKept:
    """Remove all ready, delayed and dead messages, or only those of a `state` or a `group`.

    Records and waiting final messages stay, unless `state` names them. The client's address is logged. Retries work
    as for a redrive.
    """
    command = bodies.purge_of(body, name_bytes_max=call.context.settings.name_bytes_max)
    as_of = parse_mark(body.as_of)
    if await is_missing(call, body.queue):
        return NotPurged(detail=describe_missing(body.queue))
    result = await run_sweep(call, command, background=body.background, as_of=as_of)
    subject = {"queue": body.queue, "state": body.state, "message_group": command.group or None}
    logger.warning("queue purged", **subject, asked_from=call.asked_from, result=result)
    return to_answer(result, Purged, Changed)


@queue.answers(
    "queue.delete",
    post("/queue/delete"),
    names=fields("queue"),
    refuses=WRITE,
    right="admin",
    example={"queue": "jobs"},
)
async def delete(call: Call[QueueMachine], body: bodies.DeleteBody) -> Deleted | InFlight | Changed | NotKept:
    """Delete a queue with its messages, settings and counters.

    With `as_of`, the request fails if a message has arrived since. The client's address is logged. Retries work as
    for a redrive.
    """
    check_queue_name(call, body.queue)
    command = commands.Delete(body.queue, body.force)
    result = await run_sweep(call, command, background=body.background, as_of=parse_mark(body.as_of))
    logger.warning("queue deleted", queue=body.queue, force=body.force, asked_from=call.asked_from, result=result)
    if result.get("reason") == "changed":
        return to_answer(result, Deleted, Changed)
    answer = to_answer(result, Deleted, InFlight)
    if isinstance(answer, Deleted):
        answer.schedules = await _schedules_of(call, body.queue) or UNSET
    return answer


async def _schedules_of(call: Call[QueueMachine], name: str) -> list[str]:
    """Returns the schedules that will send to a queue, except those that the client may not see."""
    found: list[str] = []
    after = ""
    while len(found) < LISTED_MAX:
        page = [*islice(features_of(call.node()).schedules.named("", after), SCHEDULES_PER_SLICE)]
        names = (each.said.name for each in page if each.said.queue == name and each.next_ms)
        found += (each for each in names if each.startswith(call.prefixes))
        if len(page) < SCHEDULES_PER_SLICE:
            break
        after = page[-1].said.name
        await asyncio.sleep(0)
    return found[:LISTED_MAX]


@queue.answers("queue.sweeps", get("/queue/sweeps"), names=fields("queue"), refuses=READ, example={"queue": "jobs"})
async def sweeps(call: Call[QueueMachine], body: bodies.SweepsQuery) -> SweepList:
    """Show the progress of the large redrives, purges and deletes of a queue."""
    check_queue_name(call, body.queue)
    known = (await call.linearizable()).features.sweeps
    chosen = known.all() if body.sweep_id is None else [known.get(bodies.message_id_of(body.sweep_id))]
    found = (each for each in reversed(chosen) if each is not None and each.next_step.queue == body.queue)
    return SweepList(sweeps=[_shown(each) for each in islice(found, LISTED_MAX)])


def _shown(sweep: SweepRecord) -> Sweep:
    return Sweep(
        sweep_id=str(sweep.id),
        operation=sweep.next_step.OP,
        state="running" if sweep.is_running else "completed",
        count=sweep.count,
        done=sweep.done,
        limit=sweep.limit or UNSET,
        group=group_of(sweep.next_step) or UNSET,
    )
