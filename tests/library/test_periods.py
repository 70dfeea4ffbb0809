"""Tests `lock run --once` and `lock acquire --period` near the start of a period."""

import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta

import pytest
from click.testing import CliRunner, Result

import mufakat
import mufakat.sync
from mufakat_cli import periods, running
from mufakat_cli.commands import DATA

pytestmark = pytest.mark.cluster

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
def invoke(node: str, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Result]:
    """Runs `mufakat lock` in this process, with the clock set to a local time in 2027."""

    def invoke(moment: str, *words: str) -> Result:
        monkeypatch.setattr(periods, "now", lambda: local(moment))
        return CliRunner().invoke(DATA, ["lock", *words], env={"MUFAKAT_NODES": node}, catch_exceptions=False)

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


@pytest.mark.parametrize(
    ("unit", "moments"),
    [
        ("hour", ["03-01 10:58", "03-01 11:03", "03-01 11:58"]),
        ("day", ["03-01 23:50", "03-02 00:05", "03-02 23:50"]),
        ("week", ["03-07 23:50", "03-08 00:05", "03-14 23:50"]),
        ("month", ["03-31 23:50", "04-01 00:05", "04-30 23:50"]),
    ],
    ids=["hour", "day", "week", "month"],
)
def test_a_late_call_of_the_same_timer_does_not_take_the_next_period(call, unit, moments):
    assert ["ran", "warned", "ran"] == [call(moment, unit) for moment in moments]


def test_an_early_call_of_the_same_timer_runs_the_job_for_the_next_date(call):
    moments = ["03-02 00:05", "03-02 23:50", "03-03 00:10", "03-03 23:40"]

    assert ["ran", "ran", "skipped", "ran"] == [*map(call, moments)]


def test_a_late_call_repeats_a_failed_job_for_the_period_of_that_job(call):
    assert "failed" == call("03-01 23:50", job="false")

    assert ["ran", "warned", "ran"] == [*map(call, ["03-02 00:05", "03-02 00:10", "03-02 23:50"])]


def test_late_manual_retry_does_not_skip_the_next_run(call):
    assert "failed" == call("03-01 00:30", job="false")

    assert ["ran", "ran"] == [*map(call, ["03-01 23:30", "03-02 00:30"])]


def test_hosts_with_clock_skew_at_midnight_run_the_job_once_per_night(call):
    nights = [
        ["03-01 23:59:58", "03-02 00:00:01"],
        ["03-03 00:00:01", "03-02 23:59:58", "03-03 00:00:02"],
        ["03-03 23:59:58", "03-04 00:00:01"],
    ]

    assert [1, 1, 1] == [[*map(call, night)].count("ran") for night in nights]


def test_frequent_calls_run_the_job_once_a_day_without_drift_or_output(call):
    moments = [f"{local('03-01 23:00') + timedelta(hours=hours):%m-%d %H:%M}" for hours in range(50)]

    outcomes = {moment: outcome for moment in moments if (outcome := call(moment)) != "skipped"}

    first_night = {"03-01 23:00": "ran", "03-02 00:00": "warned", "03-02 01:00": "warned", "03-02 02:00": "ran"}
    assert {**first_night, "03-03 00:00": "ran", "03-04 00:00": "ran"} == outcomes


def test_a_skip_is_explained_if_the_first_call_may_have_been_late(call):
    assert ["ran", "warned"] == [call("03-02 08:00"), call("03-02 23:50")]


def test_period_start_resolves_ambiguous_calls_near_midnight(call):
    moments = ["03-02 00:05", "03-02 23:50", "03-03 08:00", "03-03 23:50"]

    assert ["ran", "ran", "skipped", "ran"] == [call(each, "day", "--period-start", "12:00") for each in moments]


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


def test_late_call_is_detected_for_a_key_of_maximum_length(invoke):
    words = ("run", "--once", "day", "k" * 256, "--", "true")

    assert "" == invoke("03-01 23:50", *words).output
    assert "counts for 2027-03-01" in invoke("03-02 00:05", *words).output
