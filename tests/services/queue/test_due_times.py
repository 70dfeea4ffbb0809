"""Tests the due times of cron expressions and intervals, including daylight saving time changes."""

from datetime import datetime, timedelta
from itertools import islice
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mufakat_server.services.queue.local.due_times import (
    BadCron,
    BadZone,
    Cron,
    Every,
    moment_of,
    newest_first,
    oldest_first,
)

BERLIN = "Europe/Berlin"


def ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp()) * 1000


@pytest.mark.parametrize(
    ("cron", "start", "following"),
    [
        ("0 8 * * MON", "03-23T07:00+00:00", ["03-30T08:00+02:00"]),
        ("0 8 * * mon", "10-19T06:00+00:00", ["10-26T08:00+01:00"]),
        ("@hourly", "01-01T12:10+01:00", ["01-01T13:00+01:00"]),
        ("@Daily", "01-01T12:10+01:00", ["01-02T00:00+01:00"]),
        ("@weekly", "01-01T12:10+01:00", ["01-04T00:00+01:00"]),
        ("@monthly", "01-01T12:10+01:00", ["02-01T00:00+01:00"]),
        ("0 8 * * SAT-SUN", "01-01T12:10+01:00", ["01-03T08:00+01:00", "01-04T08:00+01:00", "01-10T08:00+01:00"]),
        ("0 8 * * 5-0/2,tue", "01-01T12:10+01:00", ["01-02T08:00+01:00", "01-04T08:00+01:00", "01-06T08:00+01:00"]),
        ("0 8 * * SUN-SUN", "01-01T12:10+01:00", ["01-04T08:00+01:00", "01-11T08:00+01:00"]),
        # A skipped local time is due when the clock jumps forward.
        ("30 2 * * *", "03-27T12:00+01:00", ["03-28T02:30+01:00", "03-29T03:00+02:00", "03-30T02:30+02:00"]),
        # A repeated local time is due only the first time, even if the search starts in the repeated hour.
        ("30 2 * * *", "10-24T12:00+02:00", ["10-25T02:30+02:00", "10-26T02:30+01:00"]),
        ("30 2 * * *", "10-25T02:10+01:00", ["10-26T02:30+01:00"]),
        # An hourly expression follows the elapsed time.
        ("15 * * * *", "10-25T01:30+02:00", ["10-25T02:15+02:00", "10-25T02:15+01:00", "10-25T03:15+01:00"]),
        ("15 * * * *", "03-29T01:00+01:00", ["03-29T01:15+01:00", "03-29T03:15+02:00"]),
    ],
)
def test_cron_follows_the_local_time_across_clock_changes(cron, start, following):
    """In 2026, the clock in Berlin jumps from 02:00 to 03:00 on 29 March, and back on 25 October."""
    times, time_ms = Cron(cron, BERLIN), ms(f"2026-{start}")

    for expected in following:
        time_ms = times.after(time_ms)
        assert moment_of(time_ms, BERLIN).isoformat(timespec="minutes") == f"2026-{expected}"


@pytest.mark.parametrize(
    ("zone", "due", "now"),
    [
        (BERLIN, "2026-10-25T02:59:00+02:00", "2026-10-25T02:00:05+01:00"),
        ("Antarctica/Troll", "2026-10-25T01:59:00+02:00", "2026-10-25T01:00:05+00:00"),
    ],
)
def test_newest_due_time_in_the_repeated_hour_is_the_first_occurrence(zone, due, now):
    """A leader that is elected in the repeated hour must not miss a due time."""
    minute, hour = int(due[14:16]), int(due[11:13])

    assert next(newest_first(Cron(f"{minute} {hour} * * *", zone), 0, ms(now))) == ms(due)


@pytest.mark.parametrize("days", [60, 20_000])
@pytest.mark.parametrize("cron", ["* * * * *", "* * * 1 *"])
@pytest.mark.parametrize("count", [1, 100])
def test_searches_for_the_newest_due_times_hardly_depend_on_the_length_of_the_outage(cron, days, count):
    times, now_ms = Mock(wraps=Cron(cron, BERLIN)), ms("2026-03-01T00:00Z")
    outage_ms = days * 86_400_000

    found = [*islice(newest_first(times, now_ms - outage_ms, now_ms), count)]

    assert len(found) == count
    assert times.after.call_count <= 2 * count + outage_ms.bit_length()


def test_expression_that_matches_only_skipped_times_is_never_due():
    assert Cron("*/30 2 * 3 0L", BERLIN).after(ms("2026-01-01T00:00Z")) is None


@pytest.mark.parametrize(
    "cron",
    ["", "* * * *", "* * * * * *", "@reboot", "60 * * * *", "0 0 31 2 *", "a b c d e", "1 2 3 4 ²L", "*" * 999],
)
def test_invalid_cron_expression_is_rejected(cron):
    with pytest.raises(BadCron):
        Cron(cron, "UTC")


@pytest.mark.parametrize("zone", ["", "Europe", "Europe/Atlantis", "../etc/passwd", "/etc/localtime", "\0"])
def test_invalid_time_zone_is_rejected(zone):
    with pytest.raises(BadZone):
        Cron("* * * * *", zone)


@pytest.mark.long
@given(st.text("0123456789*/,-#LWMONJAN ²", max_size=20), st.sampled_from(["UTC", BERLIN]))
def test_arbitrary_text_parses_or_raises_bad_cron(cron, zone):
    try:
        times = Cron(cron, zone)
    except BadCron:
        return
    first = times.after(0)
    assert first is None or first > 0


FIELDS = st.tuples(
    st.sampled_from(["0", "30", "*/20", "5,35"]),
    st.sampled_from(["*", "2", "1-4", "*/3"]),
    st.sampled_from(["*", "*/2", "29"]),
    st.just("*"),
    st.sampled_from(["*", "SUN", "1-5"]),
)
ZONES = st.sampled_from(["UTC", BERLIN, "America/New_York"])
BEGINS = st.datetimes(datetime(2026, 1, 1), datetime(2027, 1, 1))


@pytest.mark.long
@given(FIELDS, ZONES, BEGINS)
def test_both_orders_have_the_same_times(fields, zone, begin):
    """Catching up after an outage must use the times that would have fired without the outage."""
    times = Cron(" ".join(fields), zone)
    begin_ms = ms(begin.isoformat() + "+00:00")
    end_ms = begin_ms + round(timedelta(days=2).total_seconds()) * 1000

    assert [*newest_first(times, begin_ms, end_ms)] == [*oldest_first(times, begin_ms, end_ms)][::-1]


@pytest.mark.long
@settings(max_examples=40)
@given(FIELDS, ZONES, BEGINS, st.lists(st.integers(0, 48 * 60), max_size=10))
def test_results_do_not_depend_on_earlier_searches(fields, zone, begin, after_minutes):
    cron, begin_ms = " ".join(fields), ms(begin.isoformat() + "+00:00")
    times = Cron(cron, zone)

    for minutes in after_minutes:
        time_ms = begin_ms + minutes * 60_000
        due_ms = times.after(time_ms)
        assert due_ms == Cron(cron, zone).after(time_ms)
        assert due_ms is None or times.after(due_ms) == Cron(cron, zone).after(due_ms)


def test_interval_counts_from_its_start_in_both_directions():
    times = Every(1_000, 500)

    assert [times.after(each) for each in (0, 500, 1_499, 1_500, 9_000)] == [500, 1_500, 1_500, 2_500, 9_500]
    assert [*newest_first(times, 1_500, 4_500)] == [4_500, 3_500, 2_500]
    assert [*newest_first(times, 0, 2_499)] == [1_500, 500]
    assert [*newest_first(times, 500, 1_499)] == []
