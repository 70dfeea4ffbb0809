"""Request structs of the schedule operations, and their conversion to commands."""

from typing import Annotated, ClassVar, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType
from msgspec.structs import replace

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, NewName, check_name, check_spelling

from ..local.declared import SEPARATOR
from ..local.due_times import CRON_MAX, BadCron, BadZone, check_zone, due_times_of
from ..replicated.model.limits import DELAY_MS_MAX
from ..replicated.schedules.commands import Missed, Schedule
from .bodies import Delay, MessageGroup, Priority, Ttl, milliseconds, plain_payload
from .preconditions import Version

PAGE_MAX = 100
EVERY_S_MIN = 1

ScheduleDedup = Literal["until_done", "until_started"]
Cron = Annotated[str, Meta(max_length=CRON_MAX)]
Every = Annotated[float, Meta(ge=EVERY_S_MIN, le=DELAY_MS_MAX / 1000)]


class ScheduleBody(Struct, forbid_unknown_fields=True):
    """A message and the times at which to enqueue it. The message fields are the same as in `queue.push`."""

    ONE_OF: ClassVar = (("cron", "every"),)

    name: Annotated[NewName, Meta(description="The name of the schedule, unique across all queues")]
    queue: NewName
    payload: Raw
    cron: Annotated[
        Cron | None,
        Meta(description="Minute, hour, day of the month, month and day of the week, or a name such as `@daily`"),
    ] = None
    every: Annotated[Every | None, Meta(description="Seconds from one due time to the next")] = None
    zone: Annotated[str, Meta(max_length=256, description="The time zone of `cron`, such as `Europe/Berlin`")] = "UTC"
    missed: Annotated[Missed, Meta(description="Which missed messages to send after an outage")] = "last"
    delay: Delay = 0
    priority: Annotated[Priority, Meta(description="0 to 9, higher first")] = 0
    ttl: Annotated[Ttl | None, Meta(description="must be longer than `delay`")] = None
    group: MessageGroup = None
    dedup_id: Annotated[Name | None, Meta(description="skip a run while a message with this id is unfinished")] = None
    dedup: Annotated[
        ScheduleDedup | None, Meta(description="`until_started`: skip only while that message waits")
    ] = None
    declared: Annotated[bool, Meta(description="a worker repeats this request; `name` begins with `queue:`")] = False


class PauseBody(Struct, forbid_unknown_fields=True):
    name: Annotated[Name, Meta(description="The name of the schedule")]
    queue: Annotated[Name | UnsetType, Meta(description="change it only if it sends to this queue")] = UNSET


class UnscheduleBody(Struct, forbid_unknown_fields=True):
    name: Annotated[Name, Meta(description="The name of the schedule")]
    queue: Annotated[Name | UnsetType, Meta(description="delete it only if it sends to this queue")] = UNSET
    if_version: Annotated[Version | UnsetType, Meta(description="its `version` in `queue.schedules`")] = UNSET


class SchedulesQuery(Struct, forbid_unknown_fields=True):
    prefix: str = ""
    queue: Annotated[str, Meta(description="only the schedules that send to this queue")] = ""
    after: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_MAX)] = PAGE_MAX
    failing: Annotated[bool, Meta(description="only schedules whose last run was missed, refused or skipped")] = False
    declared: Annotated[bool, Meta(description="only the schedules that workers have declared")] = False


def schedule_of(body: ScheduleBody, now_ms: int, *, name_bytes_max: int, value_bytes_max: int) -> Schedule:
    """Builds a `Schedule`. Raises ApiError 400 for an invalid field and 413 for a payload that is too large."""
    for field, name in (("name", body.name), ("queue", body.queue)):
        check_name(name, field, name_bytes_max)
        check_spelling(name, field)
    if bool(body.cron) == bool(body.every):
        raise bad_request("The body must contain exactly one of `cron` and `every`.")
    if body.ttl and body.ttl <= body.delay:
        raise bad_request("The field `ttl` must be longer than `delay`, or the message would expire undelivered.")
    if body.dedup is not None and body.dedup_id is None:
        raise bad_request("The field `dedup` requires a `dedup_id`.")
    if body.declared and not body.name.startswith(start := body.queue + SEPARATOR):
        raise bad_request(f"The `name` of a declared schedule must begin with its queue and a colon: `{start}`.")
    spec = Schedule(
        body.name,
        body.queue,
        plain_payload(body.payload, "payload", value_bytes_max),
        body.priority,
        milliseconds(body.delay),
        milliseconds(body.ttl),
        " ".join((body.cron or "").split()),
        body.zone,
        milliseconds(body.every),
        body.missed,
        now_ms,
        0,
        "" if body.group is None else check_name(body.group, "group", name_bytes_max),
        "" if body.dedup_id is None else check_name(body.dedup_id, "dedup_id", name_bytes_max),
        body.dedup == "until_started",
        body.declared,
    )
    return replace(spec, next_ms=_first_of(spec))


def _first_of(spec: Schedule) -> int:
    try:
        # Validate the time zone even without `cron`, because responses show the due times in that zone.
        check_zone(spec.zone)
        first_ms = due_times_of(spec).after(spec.since_ms)
    except BadCron as error:
        raise bad_request(f"The field `cron` is not a valid cron expression: {error}.") from None
    except BadZone as error:
        raise bad_request(f"The field `zone` must be a time zone such as `Europe/Berlin`: {error}.") from None
    if first_ms is None:
        raise bad_request("The field `cron` never matches a date; check its days and months.")
    return first_ms
