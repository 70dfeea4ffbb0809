"""Names the occurrences of taskiq schedules, so that all schedulers give one occurrence the same id.

An *occurrence* is one due time of one schedule: a minute of a cron expression, the moment of a one-time schedule, or
one period of an interval. Periods are counted from 1970, because each scheduler starts its intervals at another time.
"""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, dataclass, is_dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pycron  # type: ignore[import-untyped]  # taskiq depends on it, and reads cron expressions with it.
from pydantic import BaseModel
from taskiq import BrokerMessage, ScheduledTask, ScheduleSource
from taskiq.schedule_sources import LabelScheduleSource

from mufakat._adapters import logger

#: A cron task that a scheduler sends later than this is dropped, because the queue may have forgotten its id.
LATE_MINUTES_MAX = 3


class TooLate(Exception):
    """The scheduler was frozen after it chose the task. The other schedulers have sent that occurrence."""


@dataclass(frozen=True, slots=True)
class Occurrence:
    """One due time of one schedule."""

    id: str
    #: The time during which schedulers with equal clocks may send this occurrence. It is infinite if each
    #: scheduler sends the occurrence again when it starts.
    spread_seconds: float


class Occurrences:
    """Finds the occurrence to which a message of a scheduler belongs."""

    def __init__(self) -> None:
        #: Maps the random id of each schedule from a label to a name that is the same in all processes.
        self._names: dict[str, str] = {}

    async def of(self, message: BrokerMessage) -> Occurrence | None:
        """Returns None if no scheduler is sending the message, as for a retry or a manual call.

        Raises:
            TooLate: the message must not be sent.
        """
        sending = _schedule_being_sent(message)
        if sending is None:
            return None
        source, task = sending
        interval = _interval_seconds(task)
        if sum(each is not None for each in (task.cron, task.time, interval)) > 1:
            # taskiq does not tell which of the triggers is due. A wrong guess would drop a task.
            logger.warning(
                "every scheduler sends task %r, because one schedule combines `cron`, `time` or `interval`; "
                "give each its own schedule", task.task_name,
            )  # fmt: skip
            return None
        now = datetime.now(UTC)
        if isinstance(source, LabelScheduleSource):
            name, is_stored = await self._name_from_label(source, task), False
        else:
            # If the source did not set the id, taskiq has filled in a random one.
            is_stored = "schedule_id" in task.model_fields_set
            name = repr((task.task_name, task.schedule_id)) if is_stored else _content(task)
        if interval is not None:
            # taskiq rounds too, because its loop can wake up just before a full second.
            due, spread = f"{round(now.timestamp()) // interval * interval}", float(interval)
        elif task.time is not None:
            # A source that stores its schedules deletes a one-time schedule after it was sent.
            due, spread = _in_utc(task.time).isoformat(), 60.0 if is_stored else float("inf")
        else:
            due, spread = _due_minute(task, now).isoformat(), 60.0
        return Occurrence(f"{sha256(name.encode()).hexdigest()[:32]}@{due}", spread)

    async def _name_from_label(self, source: LabelScheduleSource, task: ScheduledTask) -> str:
        if task.schedule_id not in self._names:
            # Equal schedules are numbered. All are named at once, because the source removes a one-time schedule
            # after it was sent, which would change the numbers of the others.
            seen: Counter[str] = Counter()
            for each in await source.get_schedules():
                content = _content(each)
                seen[content] += 1
                self._names.setdefault(each.schedule_id, f"{content}#{seen[content]}")
        return self._names.get(task.schedule_id) or _content(task)


def _schedule_being_sent(message: BrokerMessage) -> tuple[ScheduleSource, ScheduledTask] | None:
    """Returns the arguments of the call of `TaskiqScheduler.on_ready` that is sending the message.

    taskiq gives the broker only the label `schedule_id`. That id differs between schedulers, and a retry has it too.
    The call stack is the only place that has the schedule without a change to the application.
    """
    if "schedule_id" not in message.labels:
        return None
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code.co_name == "on_ready":
            source, task = frame.f_locals.get("source"), frame.f_locals.get("task")
            if isinstance(source, ScheduleSource) and isinstance(task, ScheduledTask):
                # A hook of the source or a middleware may send other tasks during the same call.
                is_same = (task.task_name, task.schedule_id) == (message.task_name, message.labels["schedule_id"])
                return (source, task) if is_same else None
        frame = frame.f_back
    return None


def _interval_seconds(task: ScheduledTask) -> int | None:
    # taskiq 0.11 has no intervals.
    interval: int | timedelta | None = getattr(task, "interval", None)
    return round(interval.total_seconds()) if isinstance(interval, timedelta) else interval


def _in_utc(time: datetime) -> datetime:
    """Converts to UTC. taskiq treats a time without a zone as UTC."""
    return time.replace(tzinfo=UTC) if time.tzinfo is None else time.astimezone(UTC)


def _due_minute(task: ScheduledTask, now: datetime) -> datetime:
    """Returns the latest minute that matches the cron expression. The minute may have ended since taskiq checked."""
    offset, current = task.cron_offset, now.replace(second=0, microsecond=0)
    try:
        zone = ZoneInfo(offset) if offset and isinstance(offset, str) else UTC
    except ZoneInfoNotFoundError:
        # taskiq 0.11 brings its own time zones, so it also runs on a system that has none.
        return current
    for late in range(LATE_MINUTES_MAX + 1):
        minute = current - timedelta(minutes=late)
        local = minute + offset if isinstance(offset, timedelta) else minute.astimezone(zone)
        if pycron.is_now(task.cron or "", local):
            return minute
    raise TooLate(f"Task {task.task_name!r} was due more than {LATE_MINUTES_MAX} minutes ago, and is not sent.")


def _content(task: ScheduledTask) -> str:
    """Describes a schedule without its labels, which can contain objects whose text differs between processes."""
    time = task.time and _in_utc(task.time)
    triggers = (task.cron, task.cron_offset, time, _interval_seconds(task))
    return _stable_text((task.task_name, triggers, task.args, task.kwargs))


def _stable_text(value: Any) -> str:
    """Like `repr`, but independent of the order in sets and dicts, which can differ between processes."""
    if isinstance(value, BaseModel):
        value = value.model_dump()
    elif is_dataclass(value) and not isinstance(value, type):
        value = asdict(value)
    if isinstance(value, Mapping | set | frozenset):
        items = value.items() if isinstance(value, Mapping) else value
        return "{" + ",".join(sorted(map(_stable_text, items))) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(_stable_text, value)) + "]"
    return repr(value)
