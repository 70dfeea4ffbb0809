"""Computes when a schedule is due, from a cron expression in a time zone or from a fixed interval.

Expressions behave as in Debian's cron, also for daylight saving time. A local time that the clock skips is due
right after the change. A local time that occurs twice is due only the first time. Schedules that run hourly or more
often keep their normal interval through both changes.

All times are Unix time in milliseconds.
"""

from bisect import bisect_right
from collections.abc import Iterator
from functools import lru_cache
from itertools import count
from typing import Protocol
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from mufakat_server.common.clock import Moment

from .commands import Schedule

CRON_MAX = 256
#: As in cron, there is no field for seconds.
CRON_FIELDS = 5
#: Number of cached time zones. Loading a zone takes longer than using it.
ZONES_KEPT = 256
#: Number of cached cron expressions, and number of cached due times per expression.
EXPRESSIONS_KEPT, DUE_TIMES_KEPT = 1024, 8


class BadTimes(ValueError):
    """This node cannot compute the due times of a schedule."""


class BadCron(BadTimes):
    """The cron expression is invalid or never matches."""


class BadZone(BadTimes):
    """This node does not know the time zone."""


class DueTimes(Protocol):
    def after(self, time_ms: int) -> int | None:
        """Returns the first due time after `time_ms`, or None if there is none."""

    def back_from(self, time_ms: int) -> Iterator[int]:
        """Yields the due times up to and including `time_ms`, newest first."""


class Cron:
    """The due times of a cron expression. The constructor raises BadCron or BadZone."""

    def __init__(self, expression: str, zone: str) -> None:
        self._expression = expression
        self._zone = _zone(zone)
        if len(expression.split()) != CRON_FIELDS or len(expression) > CRON_MAX:
            raise BadCron("it needs five fields: minute, hour, day of the month, month, day of the week")
        try:
            CronSim(expression, moment_of(0, zone))
        except CronSimError as error:
            raise BadCron(str(error).lower()) from None
        #: Cache: a start time, followed by the consecutive due times after it.
        self._known: list[int] = [0]

    def after(self, time_ms: int) -> int | None:
        known = self._known
        if known[0] <= time_ms < known[-1]:
            return known[bisect_right(known, time_ms)]
        found = CronSim(self._expression, self._moment(time_ms))
        # Skip results up to `time_ms`. When daylight saving time ends, one hour occurs twice, and CronSim may
        # return a time from its first occurrence.
        due_ms = next((each for each in map(_ms, found) if each > time_ms), None)
        if due_ms is not None:
            self._remember(time_ms, due_ms)
        return due_ms

    def _remember(self, time_ms: int, due_ms: int) -> None:
        """Caches that `due_ms` is the first due time after `time_ms`."""
        known = self._known
        if time_ms == known[-1]:
            known.append(due_ms)
            del known[:-DUE_TIMES_KEPT]
        elif [due_ms] == known[1:2]:
            known[0] = time_ms
        else:
            self._known = [time_ms, due_ms]

    def back_from(self, time_ms: int) -> Iterator[int]:
        # When daylight saving time ends, the hour from 02:00 may occur twice. A backward search from the second 02:10
        # would miss the first 02:30, because CronSim compares local times. So start later, by the repeated time.
        before = self._moment(time_ms + 1_000)
        again_ms = _ms(before) - _ms(before.replace(fold=0))
        found = map(_ms, CronSim(self._expression, self._moment(time_ms + 1_000 + again_ms), reverse=True))
        return (each for each in found if each <= time_ms)

    def _moment(self, time_ms: int) -> Moment:
        return Moment.fromtimestamp(time_ms // 1000, self._zone)


class Every:
    """Due times at `since_ms + n * every_ms`. `n` can be negative, because the clock may have jumped back."""

    def __init__(self, every_ms: int, since_ms: int) -> None:
        self._every_ms, self._since_ms = every_ms, since_ms

    def after(self, time_ms: int) -> int | None:
        return time_ms + self._every_ms - (time_ms - self._since_ms) % self._every_ms

    def back_from(self, time_ms: int) -> Iterator[int]:
        return count(time_ms - (time_ms - self._since_ms) % self._every_ms, -self._every_ms)


def due_times_of(spec: Schedule) -> DueTimes:
    return Cron(spec.cron, spec.zone) if spec.cron else Every(spec.every_ms, spec.since_ms)


class SharedTimes:
    """Shares one `Cron` between schedules with the same expression and zone. Each cache hit saves 50 us."""

    def __init__(self) -> None:
        self._cron = lru_cache(EXPRESSIONS_KEPT)(Cron)

    def of(self, spec: Schedule) -> DueTimes:
        return self._cron(spec.cron, spec.zone) if spec.cron else Every(spec.every_ms, spec.since_ms)


def moment_of(time_ms: int, zone: str) -> Moment:
    """Converts Unix milliseconds to a datetime in `zone`, rounded down to the second. Raises BadZone."""
    return Moment.fromtimestamp(time_ms // 1000, _zone(zone))


def shown_moment(time_ms: int, zone: str) -> Moment:
    """Like `moment_of`, but falls back to UTC. The node that accepted a schedule may have a newer zone database."""
    try:
        return moment_of(time_ms, zone)
    except BadZone:
        return moment_of(time_ms, "UTC")


@lru_cache(ZONES_KEPT)
def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (LookupError, ValueError, OSError):
        # OSError is raised if the name is a directory, such as "Europe".
        raise BadZone(f"there is no time zone `{name}`") from None


def _ms(moment: Moment) -> int:
    return round(moment.timestamp()) * 1000
