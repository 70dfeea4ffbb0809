"""Tests timers that call `lock run --once` over many periods, against a model of the lock service."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest

from mufakat_cli.periods import UNITS, ClockPeriod
from tests.library.test_periods import berlin, local  # noqa: F401 - pytest finds the autouse fixture `berlin`

DAY, HOUR, MINUTE = timedelta(days=1), timedelta(hours=1), timedelta(minutes=1)
#: A Monday and the first day of a month. The datetime is naive, so that adding days keeps the time of day.
START = datetime.fromisoformat("2027-02-01")


class Locks:
    """A fake client that stores the last completed period of each lock."""

    name = "machine"

    def __init__(self) -> None:
        self._done: dict[str, str] = {}
        self._held: dict[str, str] = {}

    async def ask(self, operation: str, body: Mapping[str, Any], **_: Any) -> dict[str, Any]:
        key = body["key"]
        if operation == "lock.acquire":
            self._held[key] = body["period"]
        elif operation == "lock.release":
            self._done[key] = self._held.pop(key)
        return {"ok": True, "done_period": self._done.get(key, "")}

    async def call(self, moment: datetime, unit: str = "day", *, succeeds: bool = True) -> bool:
        """Performs the steps of `lock run --once`. Returns True if the job was started."""
        period = ClockPeriod(unit, moment.astimezone())
        await period.choose(self, "job")
        while self._done.get("job") != period.name:
            if await period.confirm(self, "job"):
                if succeeds:
                    self._done["job"] = period.name
                return True
        await period.explain_skip(self, "job")
        return False


STARTS = {
    "hour": [START.astimezone() + HOUR * number for number in range(400)],
    "day": [START + DAY * number for number in range(400)],
    "week": [START + DAY * 7 * number for number in range(100)],
    "month": [START.replace(year=year, month=month) for year in range(2027, 2035) for month in range(1, 13)],
}


@pytest.mark.parametrize("machines", [1, 2, 3])
@pytest.mark.parametrize("unit", UNITS)
async def test_timer_with_jitter_around_the_period_start_runs_the_job_once(unit, machines):
    spread = UNITS[unit].margin / 4
    for seed in range(5):
        locks, random = Locks(), Random(seed)
        for start in STARTS[unit]:
            moments = sorted(start + spread * random.uniform(-1, 1) for _ in range(machines))
            assert 1 == sum([await locks.call(moment, unit) for moment in moments]), (seed, moments)


@pytest.mark.parametrize(("unit", "minutes"), [("day", 5), ("day", 60), ("hour", 5), ("hour", 15), ("week", 60)])
async def test_polling_crontab_runs_the_job_at_the_start_of_each_period(unit, minutes):
    locks, starts = Locks(), STARTS[unit][:5]
    moments = [starts[0] + MINUTE * each for each in range(0, (starts[-1] - starts[0]) // MINUTE + 1, minutes)]

    assert starts == [moment for moment in moments if await locks.call(moment, unit)]


@pytest.mark.parametrize("hour", [0, 1, 2, 11.5, 21.5, 22.9])
async def test_timer_that_stays_within_one_date_runs_the_job_at_its_first_call(hour):
    locks, random = Locks(), Random(1)
    for start in STARTS["day"]:
        moments = sorted(start + HOUR * (hour + random.random()) for _ in range(3))
        assert [True, False, False] == [await locks.call(moment) for moment in moments], moments


async def test_manual_call_in_the_evening_does_not_replace_the_run_at_two():
    locks, moments = Locks(), ["03-01 02:00", "03-01 23:30", "03-02 02:00"]

    assert [True, False, True] == [await locks.call(local(moment)) for moment in moments]


async def test_failed_attempts_count_as_polls():
    locks = Locks()
    for moment in ("03-01 00:00", "03-01 12:00"):
        await locks.call(local(moment), succeeds=False)

    moments = ["03-01 22:00", "03-01 23:00", "03-02 00:00"]
    assert [True, False, True] == [await locks.call(local(moment)) for moment in moments]


@pytest.mark.parametrize("retry", ["03-01 23:55", "03-02 00:10"])
async def test_another_host_repeats_a_failed_early_attempt(retry):
    locks = Locks()
    await locks.call(local("03-01 00:05"))
    assert await locks.call(local("03-01 23:40"), succeeds=False)

    moments = [retry, "03-02 00:20", "03-02 23:40"]
    assert [True, False, True] == [await locks.call(local(moment)) for moment in moments]
