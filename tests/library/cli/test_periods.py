"""Tests `lock run --once` and `lock acquire --period` near the start of a period."""

import random
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta

import click
import pytest
from click.testing import Result

import mufakat
import mufakat.sync
from mufakat_cli.lock import periods, running
from mufakat_server.services.lock.replicated.periods import names_a_date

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
    """Calls `lock run --once`. Returns `ran`, `failed` or `skipped`."""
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
        assert not result.output
        return "skipped"

    return call


#: The arguments of `--once`, and a sequence of calls. Each call has its time and its outcome.
CALLS = {
    "a new hour": ("hour", "03-01 10:58 ran, 03-01 11:00 ran, 03-01 11:58 skipped, 03-01 12:00 ran"),
    "a new day": ("day", "03-01 22:30 ran, 03-02 00:00 ran, 03-02 23:50 skipped, 03-03 00:00 ran"),
    "a new week": ("week", "03-07 23:50 ran, 03-08 00:00 ran, 03-14 23:50 skipped, 03-15 00:00 ran"),
    "a new month": ("month", "03-31 23:50 ran, 04-01 00:00 ran, 04-30 23:50 skipped, 05-01 00:00 ran"),
    "a failed job is repeated": ("day", "03-01 00:30 failed, 03-01 23:30 ran, 03-01 23:40 skipped, 03-02 00:30 ran"),
    "--period-start joins the calls around midnight": (
        "day --period-start 12:00", "03-02 00:05 ran, 03-02 23:50 ran, 03-03 00:05 skipped, 03-03 23:50 ran",
    ),
    "a slow clock does not repeat an hour": ("hour", "03-01 11:00 ran, 03-01 10:59 skipped, 03-01 11:01 skipped"),
    "a slow clock does not repeat a day": ("day", "03-02 00:00 ran, 03-01 23:59 skipped, 03-02 00:01 skipped"),
    "a slow clock does not repeat a week": ("week", "03-08 00:00 ran, 03-07 23:59 skipped, 03-08 00:01 skipped"),
    "a slow clock does not repeat a month": ("month", "02-01 00:00 ran, 01-31 23:59 skipped, 02-01 00:01 skipped"),
    "a slow clock does not repeat a day with a start": (
        "day --period-start 12:00", "03-02 12:00 ran, 03-02 11:59 skipped, 03-02 12:01 skipped",
    ),
    "a clock that is two days behind repeats no day": (
        "day", "03-01 12:00 ran, 03-03 12:00 ran, 03-01 12:01 skipped, 03-03 12:01 skipped",
    ),
    "a clock that was far ahead stops no run": ("day", "09-01 00:00 ran, 03-01 00:00 ran, 03-02 00:00 ran"),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("case", CALLS)
def test_each_call_runs_or_skips_the_job(call, case):
    once, calls = CALLS[case]
    for each in calls.split(", "):
        moment, _, outcome = each.rpartition(" ")
        assert outcome == call(moment, *once.split(), job="false" if outcome == "failed" else "true"), each


@pytest.mark.long
def test_frequent_calls_run_the_job_at_the_start_of_each_day(call):
    moments = [f"{local('03-01 23:00') + timedelta(hours=hours):%m-%d %H:%M}" for hours in range(50)]

    runs = [moment for moment in moments if call(moment) == "ran"]

    assert ["03-01 23:00", "03-02 00:00", "03-03 00:00", "03-04 00:00"] == runs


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


@pytest.mark.parametrize("options", ["--period day", "--every 1h"])
def test_acquire_grants_each_period_once_and_in_order(invoke, key, options):
    words = ("acquire", key, *options.split())
    for moment in ("03-01 23:50", "03-02 00:05"):
        assert 0 == invoke(moment, "release", key, invoke(moment, *words).stdout.strip(), "--done").exit_code

    assert [3, 3] == [invoke(moment, *words).exit_code for moment in ("03-01 23:59", "03-02 00:06")]
    assert invoke("03-02 00:07", "status", key).stdout.startswith("free, and done")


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


@pytest.mark.parametrize(
    "label",
    [
        "15m",
        "1s",
        "1h30m",
        "2 days",
        "PT15M",
        "1440min",
        "86400 sec",
        "1mo",
        "2wk",
        "P1W",
        "P1DT12H",
        "*/15",
        "0 3 * * *",
    ],
)
@pytest.mark.parametrize("words", [("run", "--once"), ("acquire", "--period")])
def test_duration_is_rejected_as_a_label(cli, key, words, label):
    result = cli("lock", *words, label, key, *["true"] * (words[0] == "run"))

    assert result.exit_code == 2 and "use --every" in result.stderr


@pytest.mark.parametrize("words", [("run", "--once"), ("acquire", "--period")])
def test_time_of_day_is_rejected_with_the_option_of_the_command(cli, key, words):
    result = cli("lock", *words, "02:00", key, *["true"] * (words[0] == "run"))

    assert result.exit_code == 2 and f"use {words[1]} day" in result.stderr


def test_each_time_of_day_is_rejected_as_a_label():
    moments = [local("03-01 00:00") + timedelta(minutes=minutes) for minutes in range(0, 1_440, 15)]
    forms = ("%H:%M", "%-H:%M", "%H:%M:%S", "%-I%p", "%-I:%M %p", "%Hh%M", "%H:%MZ", "%H:%M %Z", "T%H:%M%z", ":%M")
    written = "2 a.m.", " 02:00", "02:00 Europe/Berlin", "Mon 02:00", "mon-fri 8am", "02:00,14:00", "02.00 WIB"
    for label in (*written, *(each.strftime(form) for each in moments for form in forms)):
        with pytest.raises(click.UsageError, match=r"use --once day\. .* --period-start"):
            periods.period_of(label, None)


@pytest.mark.parametrize(
    "label", ["1", "60", "0.5", "0200", "1800", "2000", "3600", "3600.0", "4711", "86400", "604800", "31536000"]
)
def test_number_of_seconds_is_rejected_as_a_label(label):
    with pytest.raises(click.UsageError, match="use --every with a unit"):
        periods.period_of(label, None)


def test_each_date_is_a_label():
    forms = (
        "%Y", "%Y%m", "%Y.%m", "%Y%j", "%G%V", "%Y%m%d", "%y%m%d", "%d%m%Y", "%m%d%Y", "%m%Y", "%Y%m%d%H", "%s",
        "%F", "%F %H:%M", "%FT%T", "%d.%m.%Y", "%d.%m", "%m/%d/%y", "%b %d", "%d %b %Y",
    )  # fmt: skip
    for days in range(0, 4_000, 13):
        for label in map((local("01-01 02:00") + timedelta(days)).strftime, forms):
            assert label == periods.period_of(label, None).name


def test_a_lock_remembers_each_computed_label_as_a_date(monkeypatch):
    choose = random.Random(1)
    options = [(unit, start, None) for unit in ("day", "week", "month") for start in (None, "12:30")]
    options += [("hour", None, None), ("hour", ":30", None), (None, None, "1s"), (None, None, "366d")]
    for _ in range(200):
        moment = datetime.fromtimestamp(choose.randrange(4_000_000_000), UTC)
        monkeypatch.setattr(periods, "now", lambda moment=moment: moment)

        assert all(names_a_date(periods.period_of(*each).name) for each in options), moment


@pytest.mark.parametrize("label", ["2026w52", "19991231", "run-15m", "build-4711", "backup 02:00", "1.2.3"])
def test_other_text_with_a_number_is_a_label(label):
    assert label == periods.period_of(label, None).name
