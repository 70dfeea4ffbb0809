"""Decides to which period a call of `lock run --once` or `lock acquire --period` belongs.

These commands run a job once per period, such as a day. When the job succeeds, its lock stores the period as *done*,
under a name such as `2026-12-20`. The names match those of older releases and of programs that use `period=`.

The name is not enough near midnight: a daily job may start at 23:50 on one host and at 00:05 on another, and must
still run only once. So the time of the first attempt in each period is recorded, too. A call within a margin
(2 hours for a day) of that attempt belongs to the same period. The record is a second lock, `KEY:first-attempt`,
which stores the time in place of a period name.

A midnight job may also start at 00:05 on Monday, and again at 23:50 that evening. The second call is *early*:
it counts for Tuesday, because Monday's first attempt was about one day ago and no call came in between.
"""

import re
from calendar import monthrange
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from secrets import token_hex
from typing import TYPE_CHECKING, NamedTuple

import click

from ..output import visible, warn
from ..values import UNIT_SECONDS, duration_seconds

if TYPE_CHECKING:
    from mufakat import Client


class Unit(NamedTuple):
    """A kind of period that follows the clock."""

    #: Format of its names, for `strftime`.
    format: str
    #: Calls that are at most this far apart count as the same scheduled run.
    margin: timedelta
    #: None for a month, because its length varies.
    length: timedelta | None


UNITS = {
    "hour": Unit("%Y-%m-%dT%HZ", timedelta(minutes=15), timedelta(hours=1)),
    "day": Unit("%Y-%m-%d", timedelta(hours=2), timedelta(days=1)),
    "week": Unit("%G-W%V", timedelta(hours=2), timedelta(weeks=1)),
    "month": Unit("%Y-%m", timedelta(hours=2), None),
}
#: A key longer than this is replaced by its hash in `KEY:first-attempt`, because the cluster limits name lengths.
KEY_BYTES_MAX = 200
#: Time to live of the lock `KEY:first-attempt`, and the longest wait for it.
RECORD_SECONDS = 2.0
#: The longest interval of `--every`. A lock remembers its last period for 400 days.
EVERY_DAYS_MAX = 366

_LIKE_A_DURATION = re.compile(
    r"(\d{1,3}(?:[.,]\d+)? ?(?:ms|s|m|h|d|w|y|(?:sec|second|min|minute|hr|hour|day|week|month|year)s?) ?)+"
    r"|\d+[smh]|PT?(\d+[smhd])+",
    re.IGNORECASE,
)
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%S%z"
_EARLY = " early"
_POLLED = " polled"


class Attempt(NamedTuple):
    """The first attempt in a period."""

    at: datetime
    #: True if the attempt came before the start of its period.
    is_early: bool = False
    #: True if another call for this period came more than the margin after this attempt. This shows that the job is
    #: started many times per period, for example every hour for a daily job. No later call then counts as early.
    is_polled: bool = False


def now() -> datetime:
    return datetime.now(UTC)


def period_of(given: str | None, start: str | None, every: str | None = None) -> "Period | None":
    """Returns the period for `--once` (or `--period`), `--period-start` and `--every`.

    Raises:
        click.UsageError: an option is invalid.
    """
    if every is not None:
        if given is not None or start is not None:
            raise click.UsageError("--every cannot be combined with --once, --period or --period-start.")
        return Period(_name_of_interval(every, now()))
    if start is not None and given not in UNITS:
        raise click.UsageError("--period-start needs one of the periods hour, day, week and month.")
    if given is None:
        return None
    if given in UNITS:
        return ClockPeriod(given, now()) if start is None else Period(_name_with_start(given, now(), start))
    if not any(map(str.isdigit, given)):
        raise click.UsageError(
            f"The period {given!r} has no number, so it would never change, and the job would run only once. Use "
            "hour, day, week or month, or a text such as a date."
        )
    if _LIKE_A_DURATION.fullmatch(given):
        warn(
            f"the period {given!r} is a label that never changes, so the job runs only once. To run it once per "
            "interval, use --every, such as --every 15m."
        )
    return Period(given)


def _name_of_interval(every: str, moment: datetime) -> str:
    """Returns the name of the interval that contains `moment`. Intervals are counted from 1970-01-01 00:00 UTC."""
    if (length := duration_seconds(every)) and length <= EVERY_DAYS_MAX * UNIT_SECONDS["d"]:
        start = datetime.fromtimestamp(moment.timestamp() // length * length, UTC)
        return f"{start:%Y-%m-%dT%H:%M:%SZ}/PT{length}S"
    raise click.UsageError(
        f"--every is {every!r}. It must be a duration such as 30s, 15m, 1h30m or 2d, and at most {EVERY_DAYS_MAX}d."
    )


def _wall(unit: str, moment: datetime) -> datetime:
    """Converts `moment` to local time, or to UTC if the unit is "hour". The result has no time zone."""
    # Hours use UTC, because a local hour occurs twice when daylight saving time ends.
    return moment.astimezone(UTC if unit == "hour" else None).replace(tzinfo=None)


def _name(unit: str, moment: datetime, offset: timedelta = timedelta(0)) -> str:
    # The offset is subtracted from the local time, so a period starts at the same local time in summer and in winter.
    return (_wall(unit, moment) - offset).strftime(UNITS[unit].format)


def _name_with_start(unit: str, moment: datetime, start: str) -> str:
    match = re.fullmatch(r"():([0-5]\d)" if unit == "hour" else r"([01]?\d|2[0-3]):([0-5]\d)", start)
    if match is None:
        example = "minute such as :30" if unit == "hour" else "time such as 12:00"
        raise click.UsageError(f"--period-start is {start!r}. For the period {unit}, it must be a {example}.")
    hours, minutes = int(match[1] or 0), int(match[2])
    name = _name(unit, moment, timedelta(hours=hours, minutes=minutes))
    # Add the start time to the name. Otherwise, after a change of `--period-start`, the new period could have the
    # name of a done period, and a run would be skipped.
    return f"{name}+{hours:02}:{minutes:02}" if hours or minutes else name


class Period:
    """A period with a fixed name."""

    def __init__(self, name: str) -> None:
        self.name = name

    async def choose(self, client: "Client", key: str) -> None:
        """Chooses the period of this call, which may change `name`. Call this before the lock is requested."""

    async def confirm(self, client: "Client", key: str) -> bool:
        """Checks `name` again. Call this after the lock is granted, before the job starts.

        Returns:
            False if `name` has changed. The caller then releases the lock and acquires it again.
        """
        return True

    async def explain_skip(self, client: "Client", key: str) -> str | None:
        """Explains why the job is skipped, or returns None for an ordinary skip. Call this if `name` is done."""
        return None


class ClockPeriod(Period):
    """An hour, day, week or month without `--period-start`. `called` is the time of this call."""

    def __init__(self, unit: str, called: datetime) -> None:
        super().__init__(_name(unit, called))
        self._unit = unit
        self._called = called
        self._margin = UNITS[unit].margin
        self._own = self.name
        #: The name of the next period if it starts within the margin, otherwise the name of the current period.
        self._soon = _name(unit, called + self._margin)
        wall = _wall(unit, called)
        self._length = UNITS[unit].length or timedelta(days=monthrange(wall.year, wall.month)[1])

    async def choose(self, client: "Client", key: str) -> None:
        # An early call must switch to the next period here, and not in `confirm`. The current period is done, so the
        # cluster would reject a lock request for it, and `confirm` would never run.
        if self._soon != self._own:
            self.name = self._decide(await _done_period(client, key), await _read(client, key))

    async def confirm(self, client: "Client", key: str) -> bool:
        done, first = await _done_period(client, key), await _read(client, key)
        chosen = self._decide(done, first)
        if chosen != self.name:
            self.name = chosen
            return False
        if first is None or self._period_of(first) != chosen:
            await _write(client, key, Attempt(self._called, is_early=chosen != self._own))
        else:
            await self._note_poll(client, key, first)
        return True

    async def explain_skip(self, client: "Client", key: str) -> str | None:
        example = ":30" if self._unit == "hour" else "12:00"
        advice = f"To set when the {self._unit} starts, add for example --period-start {example} on all hosts."
        if self.name != self._own:
            return f"`{key}` is skipped: this call counts for {self.name}, which was done a short time ago. {advice}"
        first = await _read(client, key)
        if first is None or first.is_polled or self._period_of(first) != self.name:
            return None
        if self._soon == self._own:
            await self._note_poll(client, key, first)
        elif self._called - first.at > self._length / 2:
            return (
                f"`{key}` is skipped: {self.name} is done. Its first call, at {first.at.astimezone():%F %H:%M}, may "
                f"have been a late call for the previous {self._unit}. {advice}"
            )
        return None

    def _decide(self, done: str, first: Attempt | None) -> str:
        """Returns the name of the period that this call counts for."""
        if done == self._soon:
            # Skip this call. Suppose that it is late on Monday and Tuesday is already done. A lock stores only one
            # done period, so a run for Monday would overwrite "Tuesday", and Tuesday's job would run again.
            return done
        if first is None:
            return self._own
        if abs(self._called - first.at) <= self._margin:
            period = self._period_of(first)
            return done if done == self._own and period != self._soon else period
        age = _wall(self._unit, self._called) - _wall(self._unit, first.at)
        is_next_firing = not first.is_polled and age >= self._length - self._margin
        return self._soon if is_next_firing and done == self._own == self._period_of(first) else self._own

    def _period_of(self, attempt: Attempt) -> str:
        return _name(self._unit, attempt.at + self._margin * attempt.is_early)

    async def _note_poll(self, client: "Client", key: str, first: Attempt) -> None:
        if not first.is_polled and self._called - first.at > self._margin:
            await _write(client, key, first._replace(is_polled=True))


def _record_key(key: str) -> str:
    data = key.encode()
    return f"{key if len(data) <= KEY_BYTES_MAX else sha256(data).hexdigest()}:first-attempt"


async def _done_period(client: "Client", key: str) -> str:
    return str((await client.ask("lock.status", {"key": key}, changes=False)).get("done_period", ""))


async def _read(client: "Client", key: str) -> Attempt | None:
    """Returns the recorded attempt, or None if there is no valid record."""
    from mufakat import Refused

    # Ignore a rejection: `KEY:first-attempt` may be too long for a node with a low limit on name length.
    with suppress(Refused, ValueError):
        text = await _done_period(client, _record_key(key))
        return Attempt(datetime.strptime(text.partition(" ")[0], _TIME_FORMAT), _EARLY in text, _POLLED in text)
    return None


async def _write(client: "Client", key: str, attempt: Attempt) -> None:
    """Records an attempt. A failure is only reported, because the job matters more than the record."""
    from mufakat import MufakatError

    text = attempt.at.strftime(_TIME_FORMAT) + _EARLY * attempt.is_early + _POLLED * attempt.is_polled
    hold = {"key": _record_key(key), "client_id": f"{client.name}-{token_hex(3)}"}
    body = {**hold, "period": text, "ttl": RECORD_SECONDS, "wait": RECORD_SECONDS}
    try:
        if (await client.ask("lock.acquire", body, wait=RECORD_SECONDS))["ok"]:
            await client.ask("lock.release", {**hold, "done": True})
    except MufakatError as error:
        click.echo(visible(f"The time of this call of `{key}` was not recorded: {error}"), err=True)
