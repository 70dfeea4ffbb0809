"""API operations for schedules, which enqueue a message repeatedly."""

from contextlib import suppress
from typing import Literal

from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.structs import replace

from mufakat_server.common.clock import Moment
from mufakat_server.common.names import check_name
from mufakat_server.common.settings.tokens import narrowed
from mufakat_server.raft.errors import NotKnownToAll
from mufakat_server.services.base.api.answers import Answer, NotDone, NotKept, error_of, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import NO_NAMES, Names, Operations, fields, get, post
from mufakat_server.services.base.replicated.versions import CRON_NAMES_SINCE, OWN_SCHEDULES_SINCE

from .. import GROUP
from ..local.declared import is_repetition
from ..local.due_times import BadTimes, due_times_of, plain_cron, shown_moment
from ..local.growth import DECLARED_BYTES_MAX, supports
from ..local.sending import shortage
from ..replica import features_of
from ..replicated.inspection.queries import SCANNED_MAX
from ..replicated.machine import QueueMachine
from ..replicated.model.limits import DELIVERY_BYTES_MAX
from ..replicated.schedules import commands, declarations
from ..replicated.schedules.apply import name_conflict
from ..replicated.schedules.commands import Missed, Unschedule
from ..replicated.schedules.state import Outcome
from ..replicated.schedules.state import Scheduled as ScheduleState
from . import schedule_bodies
from .ownership import check_schedule, is_foreign_schedule
from .preconditions import Changed

_WEEKLY = {"name": "report", "queue": "jobs", "payload": {"n": 1}, "cron": "0 8 * * MON", "zone": "Europe/Berlin"}
_NAMED = Names(lambda body: [body.name, body.queue or None], lambda call, body: check_schedule(call, body.name))
_REPORT = {"name": "report", "queue": "jobs"}

queue = Operations(GROUP)


class Scheduled(Answer, kw_only=True):
    """`next_due` is the time of the next message, in the time zone of the schedule. If the schedule is `paused`, it
    sends that message only if it is resumed in time."""

    next_due: Moment | None
    paused: bool | UnsetType = UNSET


class Superseded(NotDone, kw_only=True):
    """Other workers still declare another definition of the schedule. Repeat the request until they have stopped."""

    reason: Literal["superseded"] = "superseded"


class NoSchedule(NotDone, kw_only=True):
    """The schedule does not exist, or does not send to the given `queue`."""

    reason: Literal["not_found"]


class Paused(Answer, kw_only=True):
    """The schedule is paused."""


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
    #: A paused schedule has no `next_due`.
    paused: bool
    #: True if workers declare the schedule. If it is deleted, they declare it again.
    declared: bool
    #: Seconds since a worker last declared it, which running workers do every few minutes. Null unless `declared`.
    declared_age_s: float | None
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
async def schedule(call: Call[QueueMachine], body: schedule_bodies.ScheduleBody) -> Scheduled | Superseded | NotKept:
    """Enqueue a message on a schedule.

    The queue's schedule with this name is replaced. If the new schedule has the same timing as the old one, the due
    times do not change. A pause stays. Repeating a request changes nothing. A name that another queue uses gets 400.
    """
    settings = call.context.settings
    command = schedule_bodies.schedule_of(
        body,
        call.context.host_state.wall_clock.now_ms(),
        name_bytes_max=settings.name_bytes_max,
        value_bytes_max=settings.value_bytes_max,
    )
    if plain_cron(command.cron) != command.cron and not await supports(call, CRON_NAMES_SINCE):
        raise NotKnownToAll()
    if command.declared and (known := await _answer_without_write(call, command)) is not None:
        return known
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
        return replace(_scheduled(call, command, result["next_ms"]), replayed=result.get("replayed", UNSET))
    return to_answer(result, Scheduled, Superseded)


def _scheduled(call: Call[QueueMachine], command: commands.Schedule, next_ms: int) -> Scheduled:
    if next_ms:
        return Scheduled(next_due=_moment(next_ms, command.zone))
    # The command met a pause, which may have ended since. The library needs a time in either case.
    stored = features_of(call.node()).schedules.get(command.name)
    since_ms = (command if stored is None else stored.said).since_ms
    next_ms = due_times_of(replace(command, since_ms=since_ms)).after(command.since_ms) or 0
    is_paused = stored is not None and stored.is_paused
    return Scheduled(next_due=_moment(next_ms, command.zone), paused=is_paused or UNSET)


async def _answer_without_write(
    call: Call[QueueMachine], command: commands.Schedule
) -> Scheduled | Superseded | None:
    """Answers a declaration that needs no log entry, or returns None. Raises ApiError 400 for a name in use."""
    schedules, now_ms = (await call.linearizable()).features.schedules, call.node().cluster_time_ms()
    if (stored := schedules.get(command.name)) is None or call.has_known_key():
        return None
    if (conflict := name_conflict(schedules, command)) is not None:
        raise error_of({**conflict})
    if is_repetition(stored, command, now_ms):
        return _scheduled(call, command, stored.next_ms)
    return Superseded() if declarations.declared(stored, command, now_ms) is None else None


@queue.answers("queue.schedule.pause", post("/queue/schedule/pause"), names=_NAMED, refuses=WRITE, example=_REPORT)
async def pause(call: Call[QueueMachine], body: schedule_bodies.PauseBody) -> Paused | NoSchedule | NotKept:
    """Pause a schedule.

    It sends nothing until it is resumed, even if it is replaced or declared again.
    """
    command = commands.PauseSchedule(*_checked_names(call, body))
    return to_answer(await call.replicate(command), Paused, NoSchedule)


@queue.answers("queue.schedule.resume", post("/queue/schedule/resume"), names=_NAMED, refuses=WRITE, example=_REPORT)
async def resume(call: Call[QueueMachine], body: schedule_bodies.PauseBody) -> Scheduled | NoSchedule | NotKept:
    """Resume a paused schedule.

    The runs of the pause are skipped, whatever `missed` says.
    """
    asked = commands.ResumeSchedule(*_checked_names(call, body))
    stored = (await call.linearizable()).features.schedules.get(body.name)
    command = replace(asked, since_ms=call.context.host_state.wall_clock.now_ms())
    if stored is not None:
        # Otherwise the leader computes the time. It may know a time zone that this node does not.
        with suppress(BadTimes):
            next_ms = due_times_of(stored.said).after(max(command.since_ms, stored.settled_ms))
            command = replace(command, next_ms=next_ms or 0, revision=stored.revision)
    result = await call.replicate_at(call.node(), command, asked)
    if "next_ms" in result:
        next_due = _moment(result["next_ms"], "UTC" if stored is None else stored.said.zone)
        return Scheduled(next_due=next_due, replayed=result.get("replayed", UNSET))
    return to_answer(result, Scheduled, NoSchedule)


@queue.answers("queue.unschedule", post("/queue/unschedule"), names=_NAMED, refuses=WRITE, example=_REPORT)
async def unschedule(
    call: Call[QueueMachine], body: schedule_bodies.UnscheduleBody
) -> Unscheduled | Changed | NotKept:
    """Delete a schedule.

    Messages that it has already enqueued remain. A declared schedule returns while its workers run; pause it instead.
    """
    name, queue_name = _checked_names(call, body)
    return to_answer(await call.replicate(Unschedule(name, body.if_version or "", queue_name)), Unscheduled, Changed)


def _checked_names(
    call: Call[QueueMachine], body: schedule_bodies.PauseBody | schedule_bodies.UnscheduleBody
) -> tuple[str, str]:
    """Returns the name of the schedule, and that of its queue or ""."""
    name_bytes_max = call.context.settings.name_bytes_max
    check_name(body.name, "name", name_bytes_max, is_new=False)
    if body.queue is not UNSET:
        check_name(body.queue, "queue", name_bytes_max, is_new=False)
    return body.name, body.queue or ""


@queue.answers("queue.schedules", get("/queue/schedules"), names=NO_NAMES, refuses=READ, example={"prefix": "report"})
async def schedules(call: Call[QueueMachine], body: schedule_bodies.SchedulesQuery) -> Schedules:
    """List the schedules by name, with their next and last due times.

    With `queue`, `failing` or `declared`, a page covers at most 10,000 schedules. So it may have no rows even if more
    pages follow.
    """
    machine = await call.linearizable()
    shown: list[Schedule] = []
    size, last, now_ms = 0, "", call.node().cluster_time_ms()
    named = machine.features.schedules.named
    matching = (each for prefix in narrowed(call.prefixes, body.prefix) for each in named(prefix, body.after))
    for scanned, each in enumerate(matching):
        if len(shown) >= body.limit or size >= DELIVERY_BYTES_MAX or scanned >= SCANNED_MAX:
            return Schedules(schedules=shown, next=last)
        last = each.said.name
        if _is_wanted(each, body) and not is_foreign_schedule(each, call.prefixes):
            shown.append(_shown(each, now_ms))
            size += len(each.said.payload)
    return Schedules(schedules=shown, next=None)


def _is_wanted(known: ScheduleState, query: schedule_bodies.SchedulesQuery) -> bool:
    if (query.failing and known.outcome in (None, "fired")) or (query.declared and not known.said.declared):
        return False
    return query.queue in ("", known.said.queue)


def _shown(known: ScheduleState, now_ms: int) -> Schedule:
    spec, declaration = known.said, known.declaration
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
        paused=known.is_paused,
        declared=spec.declared,
        declared_age_s=None if declaration is None else max(0, now_ms - declaration.at_ms) / 1000,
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
