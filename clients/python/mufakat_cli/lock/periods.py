"""Decides to which period a call of `lock run --once` or `lock acquire --period` belongs.

These commands run a job once per period, such as a day. When the job succeeds, its lock stores the period as *done*,
under a name such as `2026-12-20`. The names match those of older releases and of programs that use `period=`.
A call belongs to the period that the clock of its host shows.
"""

import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, NamedTuple

import click

from ..values import UNIT_SECONDS, duration_seconds

if TYPE_CHECKING:
    from mufakat._client.base import ClientBase

#: The periods that follow the calendar, and the format of their names for `strftime`.
FORMATS = {"hour": "%Y-%m-%dT%HZ", "day": "%Y-%m-%d", "week": "%G-W%V", "month": "%Y-%m"}
#: The longest interval of `--every`. A lock remembers a done period for 400 days.
EVERY_DAYS_MAX = 366

_UNIT_WORD = r"(?:sec|second|min|minute|hr|hour|day|wk|week|mo|month|yr|year)s?"
#: Also matches ISO 8601 and cron's `*`. Four digits before a single letter may be a year, as in `2027y01m`.
_LIKE_A_DURATION = re.compile(
    rf"(\d{{1,3}}(?:[.,]\d+)? ?(?:ms|s|m|h|d|w|y|{_UNIT_WORD}) ?)+|\d+ ?(?:ms|s|m|h|{_UNIT_WORD})"
    r"|P(T?\d{1,3}[smhdwy])+|PT?(\d+[smhd])+|[\d,/ -]*\*.*",
    re.IGNORECASE,
)
#: Such as `02:00`, `:30`, `2am` or `14h30`. `02.00` needs a zone after it, because it could be a date.
_TIME = r"T?(\d?\d?(:\d\d){1,2}|\d\d?h\d\d|\d\d?([:.]\d\d){0,2} ?[ap]\.?m\.?|\d\d?\.\d\d(?= ?[a-z]))"
#: Times of day, perhaps with a weekday before them and a zone after them.
_LIKE_A_TIME = re.compile(
    rf"((mon|tue|wed|thu|fri|sat|sun)[a-z]*[ ,-]+)*{_TIME}([ ,]+{_TIME})*"
    r"( ?[a-z]{1,5}| \w+/[\w/-]+)?( ?[+-][\d:]+)?",
    re.IGNORECASE,
)
#: A number of seconds, or a time such as `0200`. A longer number, such as a Unix time, exceeds every interval.
_NUMBER = re.compile(r"\d{1,8}([.,]\d+)?")
_MONTH, _DAY = r"(0[1-9]|1[0-2])", r"(0[1-9]|[12]\d|3[01])"
#: The numbers that are dates: `2027`, `202701`, `2027.01`, `19991231`, `08012027`, `270108` and `8.01`.
_NUMERIC_DATE = re.compile(
    rf"20(?!00)\d\d[\d.]*|(\d\d){{1,2}}20(?!00)\d\d|(19|20)?\d\d{_MONTH}{_DAY}|(\d\d?)\.{_MONTH}"
)


class Period(NamedTuple):
    name: str
    #: The name of the next period. None for a label that the user has chosen.
    following: str | None = None

    async def is_overtaken(self, client: ClientBase, key: str) -> bool:
        """Returns True if the next period is done, for example on a host whose clock is ahead. Needs the lock.

        The caller then skips the job, so that Monday's job does not run after Tuesday's.
        """
        if self.following is None:
            return False
        return self.following == (await client.ask("lock.status", {"key": key}, changes=False)).get("done_period")


def now() -> datetime:
    return datetime.now(UTC)


def period_of(
    given: str | None, start: str | None, every: str | None = None, *, option: str = "--once"
) -> Period | None:
    """Returns the period for `option` (`--once` or `--period`), `--period-start` and `--every`.

    Raises:
        click.UsageError: an option is invalid.
    """
    if every is not None:
        if given is not None or start is not None:
            raise click.UsageError("--every cannot be combined with --once, --period or --period-start.")
        return _interval(every, now())
    if start is not None and given not in FORMATS:
        raise click.UsageError("--period-start needs one of the periods hour, day, week and month.")
    if given is None:
        return None
    if given in FORMATS:
        return _calendar_period(given, now(), start)
    _check_label(given, option)
    return Period(given)


def _check_label(given: str, option: str) -> None:
    """Refuses a text that the user probably means as a rule, and would therefore pass in every call."""
    if not any(map(str.isdigit, given)):
        raise click.UsageError(
            f"The period {given!r} has no number, so it would never change, and the job would run only once. Use "
            "hour, day, week or month, or a text such as a date."
        )
    text, daily = given.strip(), f"use {option} day. To start that day at another time, add --period-start HH:MM"
    if _LIKE_A_DURATION.fullmatch(text):
        advice = "once per interval, use --every, such as --every 15m"
    elif _LIKE_A_TIME.fullmatch(text):
        advice = f"once a day, {daily}"
    elif _NUMBER.fullmatch(text) and not _NUMERIC_DATE.fullmatch(text):
        advice = f"once per interval, use --every with a unit, such as --every 3600s. For once a day, {daily}"
    else:
        return
    raise click.UsageError(
        f"The period {given!r} would be a label that never changes, so the job would run only once. To run it "
        f"{advice}. If you mean a label, put a word before it."
    )


def _interval(every: str, moment: datetime) -> Period:
    """Returns the interval that contains `moment`. Intervals are counted from 1970-01-01 00:00 UTC."""
    if (length := duration_seconds(every)) and length <= EVERY_DAYS_MAX * UNIT_SECONDS["d"]:
        start = datetime.fromtimestamp(moment.timestamp() // length * length, UTC)
        return Period(*(f"{each:%Y-%m-%dT%H:%M:%SZ}/PT{length}S" for each in (start, start + timedelta(0, length))))
    raise click.UsageError(
        f"--every is {every!r}. It must be a duration such as 30s, 15m, 1h30m or 2d, and at most {EVERY_DAYS_MAX}d."
    )


def _calendar_period(unit: str, moment: datetime, start: str | None) -> Period:
    hours, minutes = (0, 0) if start is None else _time_of(unit, start)
    # Hours use UTC, because a local hour occurs twice when daylight saving time ends.
    wall = moment.astimezone(UTC if unit == "hour" else None).replace(tzinfo=None)
    # The start is subtracted from the local time, so a period starts at the same local time in summer and in winter.
    wall -= timedelta(hours=hours, minutes=minutes)
    later = wall.replace(day=1) + timedelta(days=31) if unit == "month" else wall + timedelta(**{f"{unit}s": 1})
    # Add the start time to the name. Otherwise, after a change of `--period-start`, the new period could have the
    # name of a done period, and a run would be skipped.
    suffix = f"+{hours:02}:{minutes:02}" if hours or minutes else ""
    return Period(*(each.strftime(FORMATS[unit]) + suffix for each in (wall, later)))


def _time_of(unit: str, start: str) -> tuple[int, int]:
    """Returns the hours and the minutes of `--period-start`."""
    match = re.fullmatch(r"():([0-5]\d)" if unit == "hour" else r"([01]?\d|2[0-3]):([0-5]\d)", start)
    if match is None:
        example = "minute such as :30" if unit == "hour" else "time such as 12:00"
        raise click.UsageError(f"--period-start is {start!r}. For the period {unit}, it must be a {example}.")
    return int(match[1] or 0), int(match[2])
