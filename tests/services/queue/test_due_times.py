"""Tests the due times of cron expressions and intervals, including daylight saving time changes."""

from datetime import datetime, timedelta
from itertools import takewhile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mufakat_server.services.queue.schedules.due_times import BadCron, BadZone, Cron, DueTimes, Every, moment_of

BERLIN = "Europe/Berlin"


def ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp()) * 1000


def between(times: DueTimes, after_ms: int, until_ms: int) -> list[int]:
    """Returns the due times after `after_ms` up to `until_ms` in ascending order, using the backward search."""
    return [*takewhile(after_ms.__lt__, times.back_from(until_ms))][::-1]


def following(cron: str, zone: str, after: str, count: int) -> list[str]:
    """Returns the next due times in local time, formatted like `03-30T08:00+02:00`."""
    times, time_ms = Cron(cron, zone), ms(after)
    found = []
    for _ in range(count):
        time_ms = times.after(time_ms) or 0
        found.append(moment_of(time_ms, zone).isoformat()[5:16] + moment_of(time_ms, zone).isoformat()[19:])
    return found


def test_cron_uses_local_time_in_summer_and_in_winter():
    assert following("0 8 * * MON", BERLIN, "2026-03-23T07:00:00+00:00", 1) == ["03-30T08:00+02:00"]
    assert following("0 8 * * mon", BERLIN, "2026-10-19T06:00:00+00:00", 1) == ["10-26T08:00+01:00"]


def test_skipped_local_time_is_due_when_the_clock_jumps_forward():
    """On 29 March the clock jumps from 02:00 to 03:00."""
    assert following("30 2 * * *", BERLIN, "2026-03-27T12:00:00+01:00", 3) == [
        "03-28T02:30+01:00", "03-29T03:00+02:00", "03-30T02:30+02:00",
    ]  # fmt: skip


def test_repeated_local_time_is_due_only_the_first_time():
    """On 25 October the clock jumps from 03:00 back to 02:00. The second search starts in the repeated hour."""
    expected = ["10-25T02:30+02:00", "10-26T02:30+01:00"]
    assert following("30 2 * * *", BERLIN, "2026-10-24T12:00:00+02:00", 2) == expected
    assert following("30 2 * * *", BERLIN, "2026-10-25T02:10:00+01:00", 1) == expected[1:]


@pytest.mark.parametrize(
    ("zone", "due", "now"),
    [
        (BERLIN, "2026-10-25T02:59:00+02:00", "2026-10-25T02:00:05+01:00"),
        ("Antarctica/Troll", "2026-10-25T01:59:00+02:00", "2026-10-25T01:00:05+00:00"),
    ],
)
def test_backward_search_from_the_repeated_hour_finds_the_first_occurrence(zone: str, due: str, now: str):
    """A leader that is elected in the repeated hour must not miss a due time."""
    minute, hour = int(due[14:16]), int(due[11:13])

    assert next(Cron(f"{minute} {hour} * * *", zone).back_from(ms(now))) == ms(due)


def test_hourly_cron_follows_elapsed_time_across_clock_changes():
    assert following("15 * * * *", BERLIN, "2026-10-25T01:30:00+02:00", 3) == [
        "10-25T02:15+02:00", "10-25T02:15+01:00", "10-25T03:15+01:00",
    ]  # fmt: skip
    assert following("15 * * * *", BERLIN, "2026-03-29T01:00:00+01:00", 2) == [
        "03-29T01:15+01:00", "03-29T03:15+02:00",
    ]  # fmt: skip


@pytest.mark.parametrize(
    "cron", ["", "* * * *", "* * * * * *", "@daily", "60 * * * *", "0 0 31 2 *", "a b c d e", "1 2 3 4 ²L", "*" * 999]
)
def test_invalid_cron_expression_is_rejected(cron: str):
    with pytest.raises(BadCron):
        Cron(cron, "UTC")


@pytest.mark.parametrize("zone", ["", "Europe", "Europe/Atlantis", "../etc/passwd", "/etc/localtime", "\0"])
def test_invalid_time_zone_is_rejected(zone: str):
    with pytest.raises(BadZone):
        Cron("* * * * *", zone)


@given(st.text("0123456789*/,-#LWMONJAN ²", max_size=20), st.sampled_from(["UTC", BERLIN]))
def test_arbitrary_text_parses_or_raises_bad_cron(cron: str, zone: str):
    try:
        times = Cron(cron, zone)
    except BadCron:
        return
    first, last = times.after(0), next(iter(times.back_from(0)), None)
    assert first is None or first > 0
    assert last is None or last <= 0


FIELDS = st.tuples(
    st.sampled_from(["0", "30", "*/20", "5,35"]), st.sampled_from(["*", "2", "1-4", "*/3"]),
    st.sampled_from(["*", "*/2", "29"]), st.just("*"), st.sampled_from(["*", "SUN", "1-5"]),
)  # fmt: skip


@settings(deadline=None)
@given(
    FIELDS,
    st.sampled_from(["UTC", BERLIN, "America/New_York"]),
    st.datetimes(datetime(2026, 1, 1), datetime(2027, 1, 1)),
)
def test_backward_and_forward_search_find_the_same_times(fields: tuple[str, ...], zone: str, begin: datetime):
    """Catching up after an outage must use the times that would have fired without the outage."""
    times = Cron(" ".join(fields), zone)
    begin_ms = ms(begin.isoformat() + "+00:00")
    end_ms = begin_ms + round(timedelta(days=2).total_seconds()) * 1000
    forward, time_ms = [], times.after(begin_ms)
    while time_ms is not None and time_ms <= end_ms:
        forward.append(time_ms)
        time_ms = times.after(time_ms)

    assert between(times, begin_ms, end_ms) == forward


@settings(deadline=None)
@given(
    FIELDS,
    st.sampled_from(["UTC", BERLIN, "America/New_York"]),
    st.datetimes(datetime(2026, 1, 1), datetime(2027, 1, 1)),
    st.lists(st.integers(0, 48 * 60), max_size=10),
)
def test_results_do_not_depend_on_earlier_searches(
    fields: tuple[str, ...], zone: str, begin: datetime, after_minutes: list[int]
):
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
    assert between(times, 1_500, 4_500) == [2_500, 3_500, 4_500]
    assert between(times, 0, 2_499) == [500, 1_500]
    assert between(times, 500, 1_499) == []
