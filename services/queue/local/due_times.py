"""Computes when a schedule is due, from a cron expression in a time zone or from a fixed interval.

Expressions behave as in Debian's cron, also for daylight saving time. For an expression with a fixed time of day, a
local time that the clock skips is due right after the change, and a local time that occurs twice is due only the
first time. If the minute or the hour begins with `*`, the expression is due whenever the clock shows a matching time.

CronSim only finds the matching local times, without a zone. With a zone, it skips runs or never returns if the clock
changes by half an hour or in the middle of an hour. Every search goes forwards.

Time zones come from the `tzdata` package. `ZoneInfo(name)` would prefer the host's files, which can be older and can
differ between the nodes.

All times are Unix time in milliseconds.
"""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import cache, lru_cache
from importlib.resources import files
from typing import Protocol
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from mufakat_server.common.clock import Moment

from ..replicated.schedules.commands import Schedule

CRON_MAX = 256
#: As in cron, there is no field for seconds.
CRON_FIELDS = 5
#: The search for a due time ends after this many years. The weekdays of the calendar repeat after 28 or 40 years.
SEARCHED_YEARS_MAX = 50
#: Number of cached time zones. Loading a zone takes longer than using it.
ZONES_KEPT = 256
#: Number of cached cron expressions, and number of cached due times per expression.
EXPRESSIONS_KEPT, DUE_TIMES_KEPT = 1024, 8
#: The expressions that have a name, as in Debian's cron.
CRON_NAMES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}  # fmt: skip
#: A range of weekdays from another day up to Sunday. CronSim reads that Sunday as 0, and refuses the range.
_UNTIL_SUNDAY = re.compile(r"\b(MON|TUE|WED|THU|FRI|SAT|[1-7])-(?:SUN|0)\b", re.IGNORECASE)


class BadTimes(ValueError):
    """This node cannot compute the due times of a schedule."""


class BadCron(BadTimes):
    """The cron expression is invalid or never matches."""


class BadZone(BadTimes):
    """This node does not know the time zone."""

    def __init__(self, name: str) -> None:
        super().__init__(f"there is no time zone `{name}`")


class DueTimes(Protocol):
    def after(self, time_ms: int) -> int | None:
        """Returns the first due time after `time_ms`, or None if there is none."""


def plain_cron(expression: str) -> str:
    """Rewrites a name such as `@daily`, and a range such as `SAT-SUN`. Any other expression stays unchanged."""
    start, space, weekdays = CRON_NAMES.get(expression.lower(), expression).rpartition(" ")
    return start + space + _UNTIL_SUNDAY.sub(r"\1-7", weekdays)


def _advice_for_weekdays(field: str) -> str:
    try:
        CronSim(f"* * * * {field}", Moment.min)
    except CronSimError:
        if "-" in field:
            return "; a range must ascend, so write `FRI-SUN,MON` instead of `FRI-MON`"
    return ""


class Cron:
    """The due times of a cron expression. The constructor raises BadCron or BadZone."""

    def __init__(self, expression: str, zone: str) -> None:
        self._zone = _zone(zone)
        fields = plain_cron(expression).split()
        if len(fields) != CRON_FIELDS or len(expression) > CRON_MAX:
            if expression.startswith("@"):
                raise BadCron(f"the names are {', '.join(CRON_NAMES)}")
            raise BadCron("it needs five fields: minute, hour, day of the month, month, day of the week")
        try:
            self._matches = CronSim(" ".join(fields), Moment.min)
        except CronSimError as error:
            raise BadCron(str(error).lower() + _advice_for_weekdays(fields[-1])) from None
        self._has_fixed_time = not any(field.startswith("*") for field in fields[:2])
        #: Cache: a start time, followed by the consecutive due times after it.
        self._known: list[int] = [0]

    def after(self, time_ms: int) -> int | None:
        known = self._known
        if known[0] <= time_ms < known[-1]:
            return known[bisect_right(known, time_ms)]
        due_ms = self._search(time_ms)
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

    def _search(self, time_ms: int) -> int | None:
        start = Moment.fromtimestamp(time_ms // 1000, self._zone)
        # If the clock will soon jump back, local times before `start` occur again.
        offset, next_offset = start.utcoffset(), start.replace(fold=1).utcoffset()
        assert offset is not None and next_offset is not None
        # Move the search instead of creating one, because parsing takes several times longer than searching.
        self._matches.dt = start.replace(tzinfo=None, fold=0) - (offset - next_offset)
        found: list[int] = []
        for local in self._matches:
            if local.year > start.year + SEARCHED_YEARS_MAX:
                break
            due = self._due_times_at(local)
            found += [each for each in due if each > time_ms]
            if due and due[0] > time_ms:
                # No later local time is due before this one's first occurrence.
                break
        return min(found, default=None)

    def _due_times_at(self, local: Moment) -> tuple[int, ...]:
        """Returns the due times for a matching local time, oldest first."""
        # These use the zone's offset before and after a change of the clock. They are equal far from any change.
        old_ms, new_ms = _ms(local.replace(tzinfo=self._zone)), _ms(local.replace(tzinfo=self._zone, fold=1))
        if old_ms <= new_ms:
            return (old_ms,) if self._has_fixed_time else (old_ms, new_ms)
        if not self._has_fixed_time:
            return ()
        # The clock skips this time. It jumps in the first second that shows a later one.
        seconds = range(new_ms // 1000, old_ms // 1000 + 1)
        position = bisect_left(seconds, local, key=lambda s: Moment.fromtimestamp(s, self._zone).replace(tzinfo=None))
        return (seconds[position] * 1000,)


class Every:
    """Due times at `since_ms + n * every_ms`. `n` can be negative, because the clock may have jumped back."""

    def __init__(self, every_ms: int, since_ms: int) -> None:
        self._every_ms, self._since_ms = every_ms, since_ms

    def after(self, time_ms: int) -> int | None:
        return time_ms + self._every_ms - (time_ms - self._since_ms) % self._every_ms


def oldest_first(times: DueTimes, after_ms: int, until_ms: int) -> Iterator[int]:
    """Yields the due times after `after_ms` and up to `until_ms`."""
    due_ms = times.after(after_ms)
    while due_ms is not None and due_ms <= until_ms:
        yield due_ms
        due_ms = times.after(due_ms)


def newest_first(times: DueTimes, after_ms: int, until_ms: int) -> Iterator[int]:
    """Yields the same times as `oldest_first`, in reverse. It halves the range, so it needs two searches per result
    and one per halving, however many older due times there are."""
    first_ms = times.after(after_ms)
    if first_ms is not None and first_ms <= until_ms:
        middle_ms = (first_ms + until_ms) // 2
        yield from newest_first(times, middle_ms, until_ms)
        yield from newest_first(times, first_ms, middle_ms)
        yield first_ms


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


def check_zone(name: str) -> None:
    """Raises BadZone unless a new schedule may use the time zone."""
    if name not in _packaged_zones():
        raise BadZone(name)


@cache
def _packaged_zones() -> frozenset[str]:
    return frozenset(files("tzdata").joinpath("zones").read_text("utf-8").split())


@lru_cache(ZONES_KEPT)
def _zone(name: str) -> ZoneInfo:
    if name in _packaged_zones():
        with files("tzdata").joinpath("zoneinfo", name).open("rb") as file:
            return ZoneInfo.from_file(file, name)
    try:
        # A stored schedule must keep running if only the host knows its zone, such as `posix/Europe/Berlin`.
        return ZoneInfo(name)
    except LookupError, ValueError, OSError:
        # OSError is raised if the name is a directory, such as "Europe".
        raise BadZone(name) from None


def _ms(moment: Moment) -> int:
    return round(moment.timestamp()) * 1000
