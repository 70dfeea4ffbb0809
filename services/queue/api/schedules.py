"""API operations for schedules, which enqueue a message repeatedly."""

from msgspec import UNSET, Raw, Struct

from mufakat_server.common.clock import Moment
from mufakat_server.common.names import check_name
from mufakat_server.common.settings.tokens import narrowed
from mufakat_server.services.base.api.answers import Answer, NotKept, done_of, error_of, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import NO_NAMES, Names, Operations, fields, get, post
from mufakat_server.services.base.replicated.versions import OWN_SCHEDULES_SINCE

from .. import GROUP
from ..local.due_times import shown_moment
from ..local.growth import DECLARED_BYTES_MAX
from ..local.sending import shortage
from ..replicated.inspection.queries import SCANNED_MAX
from ..replicated.machine import QueueMachine
from ..replicated.model.limits import DELIVERY_BYTES_MAX
from ..replicated.schedules.apply import name_conflict
from ..replicated.schedules.commands import Missed, Unschedule
from ..replicated.schedules.state import Outcome
from ..replicated.schedules.state import Scheduled as ScheduleState
from . import schedule_bodies
from .preconditions import Changed

_WEEKLY = {"name": "report", "queue": "jobs", "payload": {"n": 1}, "cron": "0 8 * * MON", "zone": "Europe/Berlin"}

queue = Operations(GROUP)


class Scheduled(Answer, kw_only=True):
    """`next_due` is the time of the next message, in the time zone of the schedule."""

    next_due: Moment | None


class Unscheduled(Answer, kw_only=True):
    """`deleted` is false if the schedule did not exist, or does not send to the given `queue`."""

    deleted: bool


class Schedule(Struct, kw_only=True):
    """The definition and the status of a schedule."""

    name: str
    #: Changes with the definition.
    version: str
    queue: str
    payload: Raw
    priority: int
    delay: float
    ttl: float | None
    group: str | None
    dedup_id: str | None
    dedup: schedule_bodies.ScheduleDedup | None
    cron: str | None
    zone: str
    #: Interval in seconds.
    every: float | None
    missed: Missed
    next_due: Moment | None
    #: The last due time and its outcome. `refused` means that the queue is full and the leader will retry.
    #: `skipped` means that an earlier message still reserved the `dedup_id`.
    last_due: Moment | None
    last_outcome: Outcome | None
    #: Number of messages that the schedule has enqueued.
    fired_total: int
    #: Number of due times at which the queue was full. Retries are not counted.
    refused_total: int
    #: Number of due times that were skipped because of the `dedup_id`.
    skipped_total: int


class Schedules(Answer, kw_only=True):
    """The schedules, sorted by name. Pass `next` as `after` to get the next page; it is null on the last page."""

    schedules: list[Schedule]
    next: str | None


@queue.answers(
    "queue.schedule", post("/queue/schedule"), names=fields("name", "queue"), refuses=WRITE, example=_WEEKLY
)
async def schedule(call: Call[QueueMachine], body: schedule_bodies.ScheduleBody) -> Scheduled | NotKept:
    """Enqueue a message on a schedule.

    The queue's schedule with this name is replaced. If the new schedule has the same timing as the old one, the due
    times do not change. Repeating a request changes nothing. A name that another queue uses gets 400.
    """
    settings = call.context.settings
    command = schedule_bodies.schedule_of(
        body,
        call.context.host_state.wall_clock.now_ms(),
        name_bytes_max=settings.name_bytes_max,
        value_bytes_max=settings.value_bytes_max,
    )
    if call.node().machine.version < OWN_SCHEDULES_SINCE:
        # The state machine does not check the name yet. This check misses only a concurrent request.
        conflict = name_conflict((await call.linearizable()).features.schedules, command)
        if conflict is not None:
            raise error_of({**conflict})
    if shortage(call.context, call.node()):
        stored = (await call.linearizable()).features.schedules
        old, new = stored.get(command.name), ScheduleState(command, revision=0, settled_ms=0, next_ms=0)
        growth = new.counted_bytes - (0 if old is None else old.counted_bytes)
        error = shortage(call.context, call.node(), effect="the schedule was not stored")
        if error is not None and growth > 0 and stored.bytes + growth > DECLARED_BYTES_MAX:
            raise error_of(error)
    result = await call.replicate(command)
    if "next_ms" in result:
        return Scheduled(next_due=_moment(result["next_ms"], body.zone), replayed=result.get("replayed", UNSET))
    return done_of(result, Scheduled)


@queue.answers(
    "queue.unschedule",
    post("/queue/unschedule"),
    names=Names(lambda body: [body.name, body.queue or None]),
    refuses=WRITE,
    example={"name": "report", "queue": "jobs"},
)
async def unschedule(
    call: Call[QueueMachine], body: schedule_bodies.UnscheduleBody
) -> Unscheduled | Changed | NotKept:
    """Delete a schedule.

    Messages that it has already enqueued remain.
    """
    name_bytes_max = call.context.settings.name_bytes_max
    check_name(body.name, "name", name_bytes_max, is_new=False)
    if body.queue is not UNSET:
        check_name(body.queue, "queue", name_bytes_max, is_new=False)
    command = Unschedule(body.name, body.if_version or "", body.queue or "")
    return to_answer(await call.replicate(command), Unscheduled, Changed)


@queue.answers("queue.schedules", get("/queue/schedules"), names=NO_NAMES, refuses=READ, example={"prefix": "report"})
async def schedules(call: Call[QueueMachine], body: schedule_bodies.SchedulesQuery) -> Schedules:
    """List the schedules by name, with their next and last due times.

    With `queue` or `failing`, a page covers at most 10,000 schedules. So it may have no rows even if more pages
    follow.
    """
    machine = await call.linearizable()
    shown: list[Schedule] = []
    size, last = 0, ""
    named = machine.features.schedules.named
    matching = (each for prefix in narrowed(call.prefixes, body.prefix) for each in named(prefix, body.after))
    for scanned, each in enumerate(matching):
        if len(shown) >= body.limit or size >= DELIVERY_BYTES_MAX or scanned >= SCANNED_MAX:
            return Schedules(schedules=shown, next=last)
        last = each.said.name
        if body.queue in ("", each.said.queue) and not (body.failing and each.outcome in (None, "fired")):
            shown.append(_shown(each))
            size += len(each.said.payload)
    return Schedules(schedules=shown, next=None)


def _shown(known: ScheduleState) -> Schedule:
    spec = known.said
    return Schedule(
        name=spec.name,
        version=known.version,
        queue=spec.queue,
        payload=Raw(spec.payload),
        priority=spec.priority,
        delay=spec.delay_ms / 1000,
        ttl=spec.ttl_ms / 1000 or None,
        group=spec.group or None,
        dedup_id=spec.dedup_id or None,
        dedup=("until_started" if spec.until_started else "until_done") if spec.dedup_id else None,
        cron=spec.cron or None,
        zone=spec.zone,
        every=spec.every_ms / 1000 or None,
        missed=spec.missed,
        next_due=_moment(known.next_ms, spec.zone),
        last_due=_moment(known.last_ms, spec.zone),
        last_outcome=known.outcome,
        fired_total=known.fired,
        refused_total=known.refused,
        skipped_total=known.skipped,
    )


def _moment(time_ms: int, zone: str) -> Moment | None:
    """Converts a time to a datetime in `zone`. Returns None for 0."""
    return shown_moment(time_ms, zone) if time_ms else None
