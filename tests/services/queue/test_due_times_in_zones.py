"""Compares the due times of cron expressions with a plain walk over all minutes, around each change of a clock."""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import cache
from importlib.resources import files
from zoneinfo import ZoneInfo

import pytest

from mufakat_server.services.queue.local.due_times import Cron, newest_first, oldest_first

MINUTE, HOUR, DAY = 60, 3_600, 86_400
YEARS = range(2026, 2028)

Matches = Callable[[datetime], bool]

#: Expressions that are due whenever the clock shows a matching time.
BY_THE_CLOCK: dict[str, Matches] = {
    "0 * * * *": lambda at: at.minute == 0,
    "*/20 * * * *": lambda at: at.minute % 20 == 0,
    "0 */2 * * *": lambda at: at.minute == 0 and at.hour % 2 == 0,
    "10,50 */3 * * *": lambda at: at.minute in (10, 50) and at.hour % 3 == 0,
    "*/15 2 * * *": lambda at: at.minute % 15 == 0 and at.hour == 2,
    "*/25 0,23 * * *": lambda at: at.minute % 25 == 0 and at.hour in (0, 23),
    "*/45 * * * SUN": lambda at: at.minute % 45 == 0 and at.isoweekday() == 7,
}
#: Expressions that are due when the clock first reaches or passes a matching time.
AT_FIXED_TIMES: dict[str, Matches] = {
    "0 0 * * *": lambda at: at.minute == 0 and at.hour == 0,
    "30 2 * * *": lambda at: at.minute == 30 and at.hour == 2,
    "15,45 0-4,23 * * *": lambda at: at.minute in (15, 45) and at.hour in (0, 1, 2, 3, 4, 23),
    "0 1-3 * * SAT,SUN": lambda at: at.minute == 0 and at.hour in (1, 2, 3) and at.isoweekday() >= 6,
}

#: Zones whose clocks change in the middle of an hour, or by half an hour.
MAIN = ("Australia/Lord_Howe", "Pacific/Chatham")
#: Zones whose clocks change in the usual way, by two hours, at midnight, or for Ramadan.
LONG = ("Europe/Berlin", "Antarctica/Troll", "America/Havana", "America/Santiago", "Africa/Casablanca")


@cache
def packaged(name: str) -> ZoneInfo:
    with files("tzdata").joinpath("zoneinfo", name).open("rb") as file:
        return ZoneInfo.from_file(file)


def changes(zone: ZoneInfo, years: range) -> Iterator[int]:
    """Yields the first full hour after each change of the zone's offset, in Unix seconds."""
    begin, end = (int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) for year in (years.start, years.stop))

    def offset(second: int) -> timedelta | None:
        return datetime.fromtimestamp(second, zone).utcoffset()

    for day in range(begin, end, DAY):
        if offset(day) != offset(day + DAY):
            yield next(hour for hour in range(day, day + DAY + 1, HOUR) if offset(hour) != offset(day))


def walked(clock: dict[int, datetime]) -> dict[str, list[int]]:
    """Returns the due times of each expression, in milliseconds. `clock` has the local time of each minute."""
    # For each minute, the local times that the clock reaches or passes for the first time.
    reached, latest = {}, next(iter(clock.values()))
    for second, local in clock.items():
        reached[second] = []
        while latest < local:
            latest += timedelta(minutes=1)
            reached[second].append(latest)
    due = {cron: [at for at in [*clock][1:] if matches(clock[at])] for cron, matches in BY_THE_CLOCK.items()}
    due |= {cron: [at for at in clock if any(map(matches, reached[at]))] for cron, matches in AT_FIXED_TIMES.items()}
    return {cron: [second * 1000 for second in seconds] for cron, seconds in due.items()}


def check_around(middle: int, zone: str, step: int) -> None:
    """Compares all due times within a day of `middle`, and the searches that begin within three hours of it."""
    seconds = range(middle - DAY, middle + DAY + 1, MINUTE)
    clock = {second: datetime.fromtimestamp(second, packaged(zone)).replace(tzinfo=None) for second in seconds}
    begin_ms, end_ms = seconds[0] * 1000, seconds[-1] * 1000
    for cron, expected in walked(clock).items():
        times, case = Cron(cron, zone), f"`{cron}` around {clock[middle]}"
        assert [*oldest_first(times, begin_ms, end_ms)] == expected, case
        assert [*newest_first(times, begin_ms, end_ms)] == expected[::-1], case
        # Descending, so that no result comes from the cache.
        for start_ms in range((middle + 3 * HOUR) * 1000, (middle - 3 * HOUR) * 1000, -step * 1000):
            position = bisect_right(expected, start_ms)
            due_ms = times.after(start_ms)
            assert ([due_ms] if due_ms <= end_ms else []) == expected[position : position + 1], (case, start_ms)


@pytest.mark.parametrize("zone", [*MAIN, *(pytest.param(zone, marks=pytest.mark.long) for zone in LONG)])
def test_due_times_match_a_walk_over_all_minutes_in_selected_zones(zone):
    found = [*changes(packaged(zone), YEARS[:1])]

    assert found
    for middle in found:
        check_around(middle, zone, step=7 * MINUTE + 30)


@pytest.mark.nightly
@pytest.mark.parametrize("zone", sorted(files("tzdata").joinpath("zones").read_text().split()))
def test_due_times_match_a_walk_over_all_minutes_in_all_zones(zone):
    """The turn of the year also tests the zones whose clocks never change."""
    new_year = int(datetime(YEARS[-1], 1, 1, tzinfo=UTC).timestamp())

    check_around(new_year, zone, step=HOUR)
    for middle in changes(packaged(zone), YEARS):
        check_around(middle, zone, step=MINUTE)


@pytest.mark.long
def test_due_times_match_a_walk_over_all_minutes_when_a_whole_day_is_skipped():
    *_, middle = changes(packaged("Pacific/Apia"), range(2011, 2012))

    check_around(middle, "Pacific/Apia", step=7 * MINUTE + 30)
