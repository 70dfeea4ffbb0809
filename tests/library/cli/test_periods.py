"""Tests `lock run --once` and `lock acquire --period` near the start of a period."""

import time
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest
from click.testing import Result

import mufakat
import mufakat.sync
from mufakat_cli.lock import periods, running
from mufakat_cli.lock.periods import UNITS, ClockPeriod

Call = Callable[..., str]


@pytest.fixture(autouse=True)
def berlin() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def local(moment: str) -> datetime:
    return datetime.fromisoformat(f"2027-{moment}").astimezone()


@pytest.fixture
def invoke(cli: Callable[..., Result], monkeypatch: pytest.MonkeyPatch) -> Callable[..., Result]:
    """Runs `mufakat lock` in this process, with the clock set to a local time in 2027."""

    def invoke(moment: str, *words: str) -> Result:
        monkeypatch.setattr(periods, "now", lambda: local(moment))
        return cli("lock", *words)

    return invoke


@pytest.fixture
def call(invoke: Callable[..., Result], key: str, monkeypatch: pytest.MonkeyPatch) -> Call:
    """Calls `lock run --once`. Returns `ran`, `failed`, `skipped`, or `warned` for a skip with an explanation."""
    ran: list[str] = []

    async def run(self: running.LockedCommand, held: mufakat.Held) -> int:
        ran.append("failed" if self._command == ("false",) else "ran")
        return ran.count("failed")

    # These tests need many calls, so they start no real commands. Other tests cover that.
    monkeypatch.setattr(running.LockedCommand, "_run", run)

    def call(moment: str, unit: str = "day", *options: str, job: str = "true") -> str:
        result = invoke(moment, "run", "--once", unit, *options, key, "--", job)
        assert (job == "false") == result.exit_code, result.output
        if ran:
            return ran.pop()
        assert not result.output or "--period-start" in result.output
        return "warned" if result.output else "skipped"

    return call


#: The arguments of `--once`, and a sequence of calls. Each call has its time and its outcome.
CALLS = {
    "late call, hourly": ("hour", "03-01 10:58 ran, 03-01 11:03 warned, 03-01 11:58 ran"),
    "late call, daily": ("day", "03-01 23:50 ran, 03-02 00:05 warned, 03-02 23:50 ran"),
    "late call, weekly": ("week", "03-07 23:50 ran, 03-08 00:05 warned, 03-14 23:50 ran"),
    "late call, monthly": ("month", "03-31 23:50 ran, 04-01 00:05 warned, 04-30 23:50 ran"),
    "an early call counts for the next date": (
        "day", "03-02 00:05 ran, 03-02 23:50 ran, 03-03 00:10 skipped, 03-03 23:40 ran",
    ),
    "a late call repeats a failed job for the period of that job": (
        "day", "03-01 23:50 failed, 03-02 00:05 ran, 03-02 00:10 warned, 03-02 23:50 ran",
    ),
    "a late manual retry does not skip the next run": ("day", "03-01 00:30 failed, 03-01 23:30 ran, 03-02 00:30 ran"),
    "the first call may have been late": ("day", "03-02 08:00 ran, 03-02 23:50 warned"),
    "--period-start resolves ambiguous calls": (
        "day --period-start 12:00", "03-02 00:05 ran, 03-02 23:50 ran, 03-03 08:00 skipped, 03-03 23:50 ran",
    ),
    "a manual call in the evening does not replace the run at two": (
        "day", "03-01 02:00 ran, 03-01 23:30 warned, 03-02 02:00 ran",
    ),
    "failed attempts count as polls": (
        "day", "03-01 00:00 failed, 03-01 12:00 failed, 03-01 22:00 ran, 03-01 23:00 skipped, 03-02 00:00 ran",
    ),
    "a failed early attempt is repeated before midnight": (
        "day", "03-01 00:05 ran, 03-01 23:40 failed, 03-01 23:55 ran, 03-02 00:20 skipped, 03-02 23:40 ran",
    ),
    "a failed early attempt is repeated after midnight": (
        "day", "03-01 00:05 ran, 03-01 23:40 failed, 03-02 00:10 ran, 03-02 00:20 skipped, 03-02 23:40 ran",
    ),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("case", CALLS)
def test_each_call_runs_or_skips_the_job(call, case):
    once, calls = CALLS[case]
    for each in calls.split(", "):
        moment, _, outcome = each.rpartition(" ")
        assert outcome == call(moment, *once.split(), job="false" if outcome == "failed" else "true"), each


def test_hosts_with_clock_skew_at_midnight_run_the_job_once_per_night(call):
    nights = [
        ["03-01 23:59:58", "03-02 00:00:01"],
        ["03-03 00:00:01", "03-02 23:59:58", "03-03 00:00:02"],
        ["03-03 23:59:58", "03-04 00:00:01"],
    ]

    assert [1, 1, 1] == [[*map(call, night)].count("ran") for night in nights]


@pytest.mark.long
def test_frequent_calls_run_the_job_once_a_day_without_drift_or_output(call):
    moments = [f"{local('03-01 23:00') + timedelta(hours=hours):%m-%d %H:%M}" for hours in range(50)]

    outcomes = {moment: outcome for moment in moments if (outcome := call(moment)) != "skipped"}

    first_night = {"03-01 23:00": "ran", "03-02 00:00": "warned", "03-02 01:00": "warned", "03-02 02:00": "ran"}
    assert {**first_night, "03-03 00:00": "ran", "03-04 00:00": "ran"} == outcomes


@pytest.mark.parametrize(
    ("unit", "start", "moment", "name"),
    [
        ("hour", ":30", "03-01 11:29", "2027-03-01T09Z+00:30"),
        ("day", "00:00", "03-01 00:00", "2027-03-01"),
        ("day", "12:00", "03-28 12:00", "2027-03-28+12:00"),  # Daylight saving time starts on this day.
        ("week", "6:00", "03-08 05:59", "2027-W09+06:00"),
        ("month", "12:00", "01-01 11:59", "2026-12+12:00"),
    ],
)
def test_a_period_with_a_start_is_named_after_its_start(monkeypatch, unit, start, moment, name):
    monkeypatch.setattr(periods, "now", lambda: local(moment))

    assert name == periods.period_of(unit, start).name


@pytest.mark.parametrize("options", ["24:00 --once day", "12:00 --once hour", "12:00 --once 2027", "12:00"])
def test_invalid_period_start_is_rejected(invoke, options):
    result = invoke("03-01 12:00", "run", "--period-start", *options.split(), "key", "--", "true")

    assert 2 == result.exit_code
    assert "--period-start" in result.output


def test_client_that_uses_plain_dates_shares_periods_with_the_cli(call, node, key):
    """The CLI of older releases also uses plain dates."""
    with mufakat.sync.connect(node) as client:
        with client.lock(key, period="2027-03-01"):
            pass
        assert ["skipped", "ran"] == [call("03-01 23:50"), call("03-02 23:50")]

        with pytest.raises(mufakat.AlreadyDone):
            client.lock(key, period="2027-03-02").acquire()


def test_acquire_counts_a_late_call_for_the_previous_date(invoke, key):
    token = invoke("03-01 23:50", "acquire", key, "--period", "day").output.strip()
    invoke("03-01 23:55", "release", key, token, "--done")

    late = invoke("03-02 00:05", "acquire", key, "--period", "day")

    assert (3, True) == (late.exit_code, "counts for 2027-03-01" in late.output)
    assert 0 == invoke("03-02 23:50", "acquire", key, "--period", "day").exit_code


def test_acquire_counts_an_early_call_for_the_next_date(invoke, key):
    for moment in ("03-02 00:05", "03-02 23:50"):
        token = invoke(moment, "acquire", key, "--period", "day").output.strip()
        invoke(moment, "release", key, token, "--done")

    assert "done for 2027-03-03" in invoke("03-03 00:05", "acquire", key, "--period", "day").output


@pytest.mark.long
def test_late_call_is_detected_for_a_key_of_maximum_length(invoke):
    words = ("run", "--once", "day", "k" * 256, "--", "true")

    assert "" == invoke("03-01 23:50", *words).output
    assert "counts for 2027-03-01" in invoke("03-02 00:05", *words).output


# Timers over many periods, with a model of the lock service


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

    async def call(self, moment: datetime, unit: str = "day") -> bool:
        """Performs the steps of `lock run --once`. Returns True if the job was started."""
        period = ClockPeriod(unit, moment.astimezone())
        await period.choose(self, "job")
        while self._done.get("job") != period.name:
            if await period.confirm(self, "job"):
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


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 5))])
@pytest.mark.parametrize("machines", [1, 2, 3])
@pytest.mark.parametrize("unit", UNITS)
async def test_timer_with_jitter_around_the_period_start_runs_the_job_once(unit, machines, seed):
    locks, random, spread = Locks(), Random(seed), UNITS[unit].margin / 4
    for start in STARTS[unit]:
        moments = sorted(start + spread * random.uniform(-1, 1) for _ in range(machines))
        assert 1 == sum([await locks.call(moment, unit) for moment in moments]), moments


@pytest.mark.parametrize(("unit", "minutes"), [("day", 5), ("day", 60), ("hour", 5), ("hour", 15), ("week", 60)])
async def test_polling_crontab_runs_the_job_at_the_start_of_each_period(unit, minutes):
    locks, starts = Locks(), STARTS[unit][:5]
    moments = [starts[0] + MINUTE * each for each in range(0, (starts[-1] - starts[0]) // MINUTE + 1, minutes)]

    assert starts == [moment for moment in moments if await locks.call(moment, unit)]


@pytest.mark.long
@pytest.mark.parametrize("hour", [0, 1, 2, 11.5, 21.5, 22.9])
async def test_timer_that_stays_within_one_date_runs_the_job_at_its_first_call(hour):
    locks, random = Locks(), Random(1)
    for start in STARTS["day"]:
        moments = sorted(start + HOUR * (hour + random.random()) for _ in range(3))
        assert [True, False, False] == [await locks.call(moment) for moment in moments], moments


def test_every_counts_intervals_from_1970(monkeypatch):
    def name_at(time: str, every: str = "15m") -> str:
        monkeypatch.setattr(periods, "now", lambda: datetime.fromisoformat(f"2026-12-20T{time}"))
        return periods.period_of(None, None, every).name

    assert name_at("10:15:00Z") == name_at("17:29:59+07:00", "900s") == "2026-12-20T10:15:00Z/PT900S"
    assert name_at("10:30:00Z") == "2026-12-20T10:30:00Z/PT900S"
    assert name_at("10:30:00Z", "1h30m") == "2026-12-20T10:30:00Z/PT5400S"


@pytest.mark.parametrize("options", ["15", "0m", "1.5h", "367d", "15m --period day"])
def test_invalid_every_is_a_usage_error(cli, options):
    result = cli("lock", "acquire", "k", "--every", *options.split())

    assert result.exit_code == 2 and "--every" in result.stderr


@pytest.mark.parametrize(("label", "warns"), [("15m", True), ("1h30m", True), ("2 days", True), ("2026w52", False)])
def test_duration_stays_a_label_and_warns(capsys, label, warns):
    assert periods.period_of(label, None).name == label
    assert ("--every" in capsys.readouterr().err) == warns
