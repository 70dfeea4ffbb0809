"""The operation with which a worker reports the schedules that it does not declare."""

from itertools import batched
from typing import Annotated

from msgspec import Meta

from mufakat_server.common.names import Name
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import WRITE
from mufakat_server.services.base.api.operation import Names, Operations, post

from .. import GROUP
from ..local.declared import find_undeclared
from ..replicated.machine import QueueMachine
from ..replicated.schedules.commands import Prune
from ..replicated.schedules.state import SCHEDULES_MAX
from . import bodies

#: Maximum number of schedules per log entry.
PRUNED_MAX = 250

logger = get_logger("services.queue")

queue = Operations(GROUP)


class PruneBody(bodies.SourceBody, forbid_unknown_fields=True):
    """Give at most one of `queue`, `queues` and `prefix`."""

    declared: Annotated[
        list[Name], Meta(max_length=SCHEDULES_MAX, description="the names of the schedules that the worker declares")
    ] = []  # noqa: RUF012  # msgspec copies an empty list


class Pruned(Answer, kw_only=True):
    """`deleted` counts the deleted schedules, and `remaining` the other declared schedules of these queues."""

    deleted: int
    remaining: int


@queue.answers(
    "queue.schedule.prune",
    post("/queue/schedule/prune"),
    names=Names(bodies.names_of_source),
    refuses=WRITE,
    example={"queue": "jobs", "declared": ["jobs:report"]},
)
async def prune(call: Call[QueueMachine], body: PruneBody) -> Pruned:
    """Report that a worker of these queues has run for two minutes, and declares only these schedules.

    That time counts against the other declared schedules of the queues. After an hour of it without a declaration, a
    schedule is deleted. A repeated request counts no time twice.
    """
    source = bodies.source_in(body, call.context.settings.name_bytes_max)
    await call.linearizable()
    count, names = await find_undeclared(call.node(), source, frozenset(body.declared))
    deleted = 0
    for some in batched(names, PRUNED_MAX, strict=False):
        if removed := (await call.replicate_without_key(Prune(some)))["names"]:
            logger.warning("undeclared schedules deleted", schedules=removed, asked_from=call.asked_from)
        deleted += len(removed)
    return Pruned(deleted=deleted, remaining=count - deleted)
