"""When a schedule is due: by a cron expression in a time zone, or again and again after the same time.

Expressions mean what they mean to Debian's cron, also in the two nights in which clocks change. What is due at a time
that does not exist is due at once when the clock has gone forward. What is due at a time that comes twice is due the
first time. Only what is due each hour or more often goes on by the hours that really pass.

All times are milliseconds since 1970.
"""

from bisect import bisect_right
from collections.abc import Iterator
from functools import lru_cache
from itertools import count
from typing import Protocol
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from mufakat_server.common.clock import Moment
from mufakat_server.services.queue.schedules.commands import Schedule

#: Longest text of an expression.
CRON_MAX = 256
#: Seconds are no field here, as in cron.
CRON_FIELDS = 5
#: Zones that are kept: reading one takes longer than using it.
ZONES_KEPT = 256
#: Expressions that `SharedTimes` keeps, and the latest due times that each of them remembers.
EXPRESSIONS_KEPT, DUE_TIMES_KEPT = 1024, 8


class BadTimes(ValueError):
    """Nobody here can say when that is due."""


class BadCron(BadTimes):
    """The text is no cron expression, or none that ever comes."""


class BadZone(BadTimes):
    """There is no such time zone here."""


class DueTimes(Protocol):
    """The due times of one schedule."""

    def after(self, time_ms: int) -> int | None:
        """The next one after this time; None where there is none."""

    def back_from(self, time_ms: int) -> Iterator[int]:
        """Those up to this time, the last of them first."""


class Cron:
    """Raises: BadCron, BadZone."""

    def __init__(self, expression: str, zone: str) -> None:
        self._expression = expression
        self._zone = _zone(zone)
        if len(expression.split()) != CRON_FIELDS or len(expression) > CRON_MAX:
            raise BadCron("it needs five fields: minute, hour, day of the month, month, day of the week")
        try:
            CronSim(expression, moment_of(0, zone))
        except CronSimError as error:
            raise BadCron(str(error).lower()) from None
        #: Some time, and all due times behind it up to the last one in here.
        self._known: list[int] = [0]

    def after(self, time_ms: int) -> int | None:
        known = self._known
        if known[0] <= time_ms < known[-1]:
            return known[bisect_right(known, time_ms)]
        found = CronSim(self._expression, self._moment(time_ms))
        # In the hour that comes twice the first search may find a time of the first one.
        due_ms = next((each for each in map(_ms, found) if each > time_ms), None)
        if due_ms is not None:
            self._remember(time_ms, due_ms)
        return due_ms

    def _remember(self, time_ms: int, due_ms: int) -> None:
        """Keep that `due_ms` is the next due time after `time_ms`."""
        known = self._known
        if time_ms == known[-1]:
            known.append(due_ms)
            del known[:-DUE_TIMES_KEPT]
        elif [due_ms] == known[1:2]:
            known[0] = time_ms
        else:
            self._known = [time_ms, due_ms]

    def back_from(self, time_ms: int) -> Iterator[int]:
        # It looks for what is before a moment by the clock there. In an hour that comes again, that leaves out some
        # of what was due in the first one: so it begins that much later.
        before = self._moment(time_ms + 1_000)
        again_ms = _ms(before) - _ms(before.replace(fold=0))
        found = map(_ms, CronSim(self._expression, self._moment(time_ms + 1_000 + again_ms), reverse=True))
        return (each for each in found if each <= time_ms)

    def _moment(self, time_ms: int) -> Moment:
        return Moment.fromtimestamp(time_ms // 1000, self._zone)


class Every:
    """Again and again after `every_ms`, so that `since_ms` is one of the times. There are some before it, too: a
    clock that was ahead may have said it."""

    def __init__(self, every_ms: int, since_ms: int) -> None:
        self._every_ms, self._since_ms = every_ms, since_ms

    def after(self, time_ms: int) -> int | None:
        return time_ms + self._every_ms - (time_ms - self._since_ms) % self._every_ms

    def back_from(self, time_ms: int) -> Iterator[int]:
        return count(time_ms - (time_ms - self._since_ms) % self._every_ms, -self._every_ms)


def due_times_of(said: Schedule) -> DueTimes:
    """Raises: BadCron, BadZone."""
    return Cron(said.cron, said.zone) if said.cron else Every(said.every_ms, said.since_ms)


class SharedTimes:
    """The due times of many schedules. A search takes some 50 us, so those with the same expression share it."""

    def __init__(self) -> None:
        self._cron = lru_cache(EXPRESSIONS_KEPT)(Cron)

    def of(self, said: Schedule) -> DueTimes:
        """Raises: BadCron, BadZone."""
        return self._cron(said.cron, said.zone) if said.cron else Every(said.every_ms, said.since_ms)


def moment_of(time_ms: int, zone: str) -> Moment:
    """As people there write it, to the second. Raises: BadZone."""
    return Moment.fromtimestamp(time_ms // 1000, _zone(zone))


@lru_cache(ZONES_KEPT)
def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (LookupError, ValueError, OSError):
        # An OSError where the name is that of a folder, such as "Europe".
        raise BadZone(f"there is no time zone `{name}`") from None


def _ms(moment: Moment) -> int:
    return round(moment.timestamp()) * 1000
