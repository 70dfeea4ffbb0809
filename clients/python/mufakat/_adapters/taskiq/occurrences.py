"""Gives each due run of a taskiq schedule an id that is equal in all schedulers, so the queue can drop duplicates.

An *occurrence* is one such run: a minute that matches a cron expression, the time of a one-time schedule, or one
period of an interval schedule. Periods are counted from 1970, because the schedulers start at different times.
"""

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, is_dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from hashlib import sha256
from math import inf
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pycron  # type: ignore[import-untyped]  # taskiq depends on it, and reads cron expressions with it.
from pydantic import BaseModel
from taskiq import BrokerMessage, ScheduledTask, ScheduleSource
from taskiq.schedule_sources import LabelScheduleSource

from ..shared import logger

#: A cron task that is sent more than this many minutes late is not deduplicated. The queue may have forgotten its id.
LATE_MINUTES_MAX = 3
#: Identical schedules are numbered to get distinct ids. The numbering is kept for this many recent occurrences.
REMEMBERED_MAX = 10_000


@dataclass(frozen=True, slots=True)
class Occurrence:
    """One due time of one schedule."""

    task: ScheduledTask
    id: str
    #: The longest time between two schedulers sending this occurrence, if their clocks agree. Infinite if every
    #: scheduler sends the occurrence again at startup.
    spread_seconds: float

    def is_sent_by(self, message: BrokerMessage) -> bool:
        """Returns True if `message` is this occurrence's task. A taskiq hook may send other tasks meanwhile."""
        task = self.task
        return (message.task_name, message.labels.get("schedule_id")) == (task.task_name, task.schedule_id)


class Occurrences:
    """Creates the ids of the occurrences that one scheduler sends.

    An id is a hash of the schedule's content, because taskiq's own schedule ids mostly differ between processes.
    Identical schedules get the suffixes `#0`, `#1`, ..., so that they are not dropped as duplicates of each other.
    """

    def __init__(self) -> None:
        #: Maps an id without its suffix to the list of schedules that have used it. Old ids are evicted.
        self._users: Callable[[str], list[object]] = lru_cache(REMEMBERED_MAX)(lambda name: [])

    def of(self, source: ScheduleSource, task: ScheduledTask) -> Occurrence | None:
        """Returns the occurrence that is due now, or None if unsure, because a wrong id could drop a task."""
        interval, now = _interval_seconds(task), datetime.now(UTC)
        if sum(each is not None for each in (task.cron, task.time, interval)) > 1:
            logger.warning(
                "every scheduler sends task %r, because one schedule combines `cron`, `time` or `interval`; "
                "give each its own schedule",
                task.task_name,
            )
            return None
        if interval is not None:
            # Round the time as taskiq does, because its loop can wake up just before a full second.
            # A late run and the next run can fall into the same period, so `object()` gives each run a new suffix.
            return self._numbered(task, str(round(now.timestamp()) // interval), interval, user=object())
        if task.time is None:
            minute = _due_minute(task, now)
            return None if minute is None else self._numbered(task, minute.isoformat(), 60, task.schedule_id)
        due = _in_utc(task.time).isoformat()
        if isinstance(source, LabelScheduleSource) or "schedule_id" not in task.model_fields_set:
            return self._numbered(task, due, inf, task.schedule_id)
        # Use the schedule's own id. Suffixes could differ between schedulers, because the source deletes a one-time
        # schedule once it is sent, and a slower scheduler then sees fewer identical schedules.
        return Occurrence(task, f"{_digest((task.task_name, task.schedule_id))}@{due}", 60)

    def _numbered(self, task: ScheduledTask, due: str, spread_seconds: float, user: object) -> Occurrence:
        name = f"{_digest(_content(task))}@{due}"
        users = self._users(name)
        if user not in users:
            users.append(user)
        return Occurrence(task, f"{name}#{users.index(user)}", spread_seconds)


def _interval_seconds(task: ScheduledTask) -> int | None:
    # taskiq 0.11 has no intervals.
    interval: int | timedelta | None = getattr(task, "interval", None)
    return round(interval.total_seconds()) if isinstance(interval, timedelta) else interval


def _in_utc(time: datetime) -> datetime:
    """Converts to UTC. taskiq treats a time without a zone as UTC."""
    return time.replace(tzinfo=UTC) if time.tzinfo is None else time.astimezone(UTC)


def _due_minute(task: ScheduledTask, now: datetime) -> datetime | None:
    """Returns the latest minute that matches the cron expression. Looks back up to `LATE_MINUTES_MAX` minutes,
    because the matching minute may have ended since taskiq checked it."""
    offset, current = task.cron_offset, now.replace(second=0, microsecond=0)
    try:
        zone = ZoneInfo(offset) if offset and isinstance(offset, str) else UTC
    except ZoneInfoNotFoundError:
        # The system may lack time zone data. taskiq 0.11 ships its own data, so trust that the task is due now.
        return current
    for late in range(LATE_MINUTES_MAX + 1):
        minute = current - timedelta(minutes=late)
        local = minute + offset if isinstance(offset, timedelta) else minute.astimezone(zone)
        if pycron.is_now(task.cron or "", local):
            return minute
    return None


def _content(task: ScheduledTask) -> tuple[Any, ...]:
    """Describes a schedule. Omits labels that are objects, because their text can differ between processes."""
    labels = {
        name: value
        for name, value in task.labels.items()
        if isinstance(value, str | int | float | bytes) and name != "schedule_id"
    }
    return task.task_name, task.cron, task.cron_offset, _interval_seconds(task), task.args, task.kwargs, labels


def _digest(value: Any) -> str:
    return sha256(_stable_text(value).encode()).hexdigest()[:32]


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
