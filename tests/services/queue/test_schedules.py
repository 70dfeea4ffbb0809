"""Tests the leader's schedule logic with a fake wall clock, and the schedule routes."""

import sys
import zoneinfo
from datetime import datetime, timedelta
from importlib.resources import files
from operator import itemgetter
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from mufakat_server.services.base.replicated.versions import OWN_SCHEDULES_SINCE, RaiseVersion
from mufakat_server.services.queue.api import schedules as schedule_operations
from mufakat_server.services.queue.local import due_times
from mufakat_server.services.queue.local.due_times import BadZone, SharedTimes
from mufakat_server.services.queue.local.leader.schedules import CATCH_UP_MAX, RETRY_MS, fix_times
from mufakat_server.services.queue.replicated.model.commands import Configure, Pop
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Schedule
from tests.services.queue.schedule_tools import DAY, HOUR, HOURLY, MINUTE, NOW_MS, passed, said_of, shown
from tests.services.queue.server import Queues

AT_EIGHT = "2026-12-21T08:00:00+01:00"
WEEKLY = {"name": "report", "queue": "jobs", "payload": {"n": 1}, "cron": "0 8 * * MON", "zone": "Europe/Berlin"}
TICK = {"name": "tick", "queue": "jobs", "payload": 1, "every": 10}


@pytest.fixture
def served(served):
    served.host.host_state.wall_clock.own_us = lambda: NOW_MS * 1000
    return served


async def test_search_for_failing_schedules_continues_after_an_empty_page(served, monkeypatch):
    monkeypatch.setattr(schedule_operations, "SCANNED_MAX", 2)
    for schedule in (HOURLY, TICK, TICK | {"name": "z", "dedup_id": "one"}):
        await served.ok("schedule", schedule)
    for after_ms in (10_000, 20_000):
        passed(served, after_ms)

    _, first = await served.get("schedules", failing="true")

    assert (first["schedules"], first["next"]) == ([], "tick")
    assert [each["name"] for each in await shown(served, failing="true", after="tick")] == ["z"]


async def test_list_of_one_queue_omits_the_schedules_of_the_others(served):
    for name, queue in (("a", "mail"), ("b", "mail-2"), ("c", "mail")):
        await served.ok("schedule", TICK | {"name": name, "queue": queue})

    assert [each["name"] for each in await shown(served, queue="mail")] == ["a", "c"]


@pytest.mark.parametrize("version", [OWN_SCHEDULES_SINCE - 1, OWN_SCHEDULES_SINCE])
async def test_name_that_another_queue_uses_is_refused(not_upgraded, version):
    not_upgraded.node.log.apply(RaiseVersion(version))
    await not_upgraded.ok("schedule", TICK)

    status, answer = await not_upgraded.post("schedule", TICK | {"queue": "other"})

    assert (status, answer["reason"]) == (400, "bad_request")
    assert "The queue `jobs` already has a schedule `tick`" in answer["detail"]
    await not_upgraded.ok("schedule", TICK | {"payload": 2})
    assert [(each["queue"], each["payload"]) for each in await shown(not_upgraded)] == [("jobs", 2)]


async def test_unschedule_with_a_queue_deletes_only_its_schedule(served):
    await served.ok("schedule", TICK)

    for queue in (None, ""):
        assert (await served.post("unschedule", {"name": "tick", "queue": queue}))[0] == 400
    for queue in ("other", "jobs"):
        assert (await served.ok("unschedule", {"name": "tick", "queue": queue}))["deleted"] == (queue == "jobs")


async def test_unschedule_with_a_queue_waits_for_the_upgrade(not_upgraded):
    assert (await not_upgraded.post("unschedule", {"name": "tick", "queue": "jobs"}))[0] == 503


async def test_cron_schedule_fires_every_monday_at_eight(served):
    """The schedule fires exactly once, never early, and is then due a week later."""
    assert (await served.ok("schedule", WEEKLY))["next_due"] == AT_EIGHT

    assert [passed(served, each) for each in (30 * MINUTE - 1, 30 * MINUTE, 31 * MINUTE)] == [0, 1, 0]
    assert (await served.ok("pop", {"queue": "jobs"}))["item"] == {"n": 1}
    (schedule,) = await shown(served)
    assert schedule == {
        **WEEKLY,
        "version": schedule["version"],
        "priority": 0,
        "delay": 0,
        "ttl": None,
        "every": None,
        "missed": "last",
        "paused": False,
        "declared": False,
        "declared_age_s": None,
        "next_due": "2026-12-28T08:00:00+01:00",
        "last_due": AT_EIGHT,
        "last_outcome": "fired",
        "fired_total": 1,
        "refused_total": 0,
        "skipped_total": 0,
        "group": None,
        "dedup_id": None,
        "dedup": None,
    }


@pytest.mark.parametrize("end", ["ack", "reject"])
async def test_schedule_with_a_dedup_id_skips_runs_until_the_previous_run_ends(served, end):
    """A skipped run needs no space in the queue, and is not sent later."""
    await served.ok("config", {"queue": "jobs", "max_messages": 1})
    await served.ok("schedule", {**TICK, "dedup_id": "tick"})

    assert passed(served, 20_000) == 1
    running = await served.ok("deq", {"queue": "jobs"})
    assert passed(served, 30_000) == 0
    (schedule,) = await shown(served)
    assert itemgetter("last_outcome", "fired_total", "skipped_total")(schedule) == ("skipped", 1, 2)
    assert (await served.get("stats", queue="jobs"))[1]["skipped_runs_total"] == 2
    await served.ok(end, {"msg_id": running["msg_id"], "receipt": running["receipt"]})
    assert [passed(served, each) for each in (39_999, 40_000)] == [0, 1]


async def test_each_message_names_its_schedule_and_its_due_time_in_the_zone_of_the_schedule(served):
    """Midnight in Jakarta is the previous day in UTC."""
    await served.ok("schedule", {**WEEKLY, "cron": "0 0 * * *", "zone": "Asia/Jakarta", "missed": "all"})
    await served.ok("schedule", {**HOURLY, "name": 'a "b"'})

    assert passed(served, 2 * DAY) == 3
    messages = (await served.ok("deq", {"queue": "jobs", "max": 10}))["messages"]
    assert [(each["payload"], each["headers"]) for each in messages] == [
        (1, {"mufakat.schedule": 'a "b"', "mufakat.due": "2026-12-23T06:00:00+00:00"}),
        ({"n": 1}, {"mufakat.schedule": "report", "mufakat.due": "2026-12-22T00:00:00+07:00"}),
        ({"n": 1}, {"mufakat.schedule": "report", "mufakat.due": "2026-12-23T00:00:00+07:00"}),
    ]


async def test_schedule_with_a_group_delivers_its_runs_in_order(served):
    await served.ok("schedule", {**TICK, "group": "ticks"})

    assert passed(served, 30_000) == 3
    for msg_id in "123":
        taken = await served.ok("deq", {"queue": "jobs", "max": 10})
        assert [each["msg_id"] for each in taken["messages"]] == [msg_id]
        await served.ok("ack", {"msg_id": msg_id})


async def test_interval_schedule_fires_every_ten_seconds(served):
    """Due times in a gap of half a minute fire late."""
    await served.ok("schedule", TICK)

    assert [passed(served, each) for each in (9_999, 10_000, 45_000, 50_000)] == [0, 1, 3, 1]


@pytest.mark.parametrize(("missed", "count"), [("none", 0), ("last", 1), ("all", 5)])
async def test_missed_times_fire_according_to_the_missed_setting(served, missed, count):
    """The schedule continues after an outage of five hours."""
    await served.ok("schedule", {**HOURLY, "missed": missed})

    assert passed(served, 5 * HOUR) == count
    (schedule,) = await shown(served)
    assert (schedule["last_due"], schedule["last_outcome"]) == (
        "2026-12-21T11:00:00Z",
        "fired" if count else "missed",
    )
    assert passed(served, 5 * HOUR + 30 * MINUTE) == 1


@pytest.mark.parametrize(
    ("schedule", "outage_ms", "count"),
    [
        ({**HOURLY, "missed": "none"}, 30 * MINUTE + 50_000, 1),
        ({**TICK, "missed": "none"}, 2 * MINUTE, 6),
        ({**TICK, "missed": "last"}, 2 * MINUTE, 6),
        ({**TICK, "missed": "all"}, 2 * MINUTE, 12),
        ({**TICK, "missed": "all", "every": 1}, DAY, CATCH_UP_MAX + 60),
    ],
)
async def test_due_times_fire_when_late_and_up_to_a_limit_when_missed(served, schedule, outage_ms, count):
    """The due times of the last minute are late but not missed, so that an election loses no message."""
    await served.ok("schedule", schedule)

    assert passed(served, outage_ms) == count


@pytest.mark.parametrize(("missed", "count"), [("none", 0), ("last", 1), ("all", CATCH_UP_MAX)])
async def test_runs_are_made_up_across_a_change_of_the_clock_in_the_middle_of_an_hour(served, missed, count):
    """On 2027-04-03 at 14:00 UTC, the clock jumps back from 03:45 to 02:45."""
    await served.ok("schedule", {**HOURLY, "cron": "0 */2 * * *", "zone": "Pacific/Chatham", "missed": missed})

    assert passed(served, 103 * DAY + 8 * HOUR + 10 * MINUTE) == count


async def test_due_time_stays_pending_while_the_queue_is_full(served):
    """The first of two due times fits. The rejection of the second is counted once, however often it is retried."""
    served.node.log.apply(Configure("jobs", max_messages=1))
    await served.ok("schedule", {**HOURLY, "missed": "all"})
    progress = itemgetter("last_due", "last_outcome", "fired_total", "refused_total")

    assert [passed(served, 90 * MINUTE + each) for each in (0, RETRY_MS)] == [1, 0]
    assert progress(*await shown(served)) == ("2026-12-21T08:00:00Z", "refused", 1, 1)

    served.node.log.apply(Pop("jobs"))
    assert [passed(served, 90 * MINUTE + 2 * RETRY_MS + each) for each in (-1, 0, 1)] == [0, 1, 0]
    assert progress(*await shown(served)) == ("2026-12-21T08:00:00Z", "fired", 2, 1)


def test_cost_of_a_firing_is_independent_of_the_number_of_schedules(queue):
    """The cost is measured in function calls. Every schedule has a due time."""
    for number in range(2_000):
        since_ms = NOW_MS + number
        queue(Schedule(f"{number}", "jobs", b"1", 0, 0, 0, "", "UTC", DAY, "last", since_ms, since_ms + DAY))
    calls = 0

    def on_call(frame: Any, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event == "call"

    sys.setprofile(on_call)
    queue(said_of(queue.features.schedules, NOW_MS + DAY))
    sys.setprofile(None)

    assert queue.features.schedules.next_ms() == NOW_MS + DAY + 1
    assert calls < 120


# Wrong clocks and different time zone rules


def reviewed(served: Queues, after_ms: int) -> int:
    """Runs the leader's review of all schedules `after_ms` after `NOW_MS` and returns the number of corrections."""
    schedules = served.node.machine.inner.features.schedules
    times = SharedTimes()
    wrong = [each for each in [fix_times(each, NOW_MS + after_ms, times) for each in schedules.named("", "")] if each]
    served.node.log.apply(Fire(tuple(wrong), 0))
    return len(wrong)


async def test_small_backward_clock_jump_does_not_fire_twice(served):
    await served.ok("schedule", WEEKLY)
    assert passed(served, 31 * MINUTE) == 1

    assert reviewed(served, 0) == 0
    assert [passed(served, each) for each in (0, 30 * MINUTE, 31 * MINUTE)] == [0, 0, 0]


async def test_schedule_recovers_from_a_clock_that_was_far_ahead(served):
    """The schedule fires while the clock is a year ahead. Then the clock is corrected."""
    await served.ok("schedule", WEEKLY)
    assert passed(served, 365 * DAY) == 1

    assert reviewed(served, 0) == 1
    assert [passed(served, each) for each in (0, 30 * MINUTE)] == [0, 1]


async def test_interval_continues_after_a_backward_clock_jump(served):
    await served.ok("schedule", TICK)
    assert passed(served, 10 * MINUTE) == 6

    assert reviewed(served, MINUTE) == 1
    assert passed(served, MINUTE + 10_000) == 1


@pytest.mark.long
async def test_interval_created_with_a_wrong_clock_recovers(served):
    """The schedule is created while the clock is a year ahead. Then the clock is corrected."""
    served.host.host_state.wall_clock.own_us = lambda: (NOW_MS + 365 * DAY) * 1000
    await served.ok("schedule", TICK)

    assert reviewed(served, 0) == 1
    assert [passed(served, each) for each in (0, 10_000, 20_000)] == [0, 1, 1]


async def test_new_zone_rules_apply_to_the_next_due_time(served, monkeypatch):
    """The new leader has updated time zone data, in which the zone has no daylight saving time."""
    await served.ok("schedule", {**WEEKLY, "missed": "none"})
    monkeypatch.setattr(due_times, "_zone", lambda name: ZoneInfo("Europe/Moscow"))

    assert reviewed(served, -2 * HOUR) == 1
    assert passed(served, 30 * MINUTE - 2 * HOUR) == 1


@pytest.fixture
def host_zones(tmp_path):
    """The host's Berlin has the rules of Moscow. The host also has a zone that the package lacks."""
    for name in ("Europe/Berlin", "Europe/Host"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(files("tzdata").joinpath("zoneinfo/Europe/Moscow").read_bytes())

    def use(paths):
        zoneinfo.reset_tzpath(paths)
        ZoneInfo.clear_cache(only_keys=["Europe/Berlin", "Europe/Host"])
        due_times._zone.cache_clear()

    before = zoneinfo.TZPATH
    use([str(tmp_path)])
    yield
    use(before)


async def test_zones_come_from_the_package_and_not_from_the_host(served, host_zones):
    assert (await served.ok("schedule", WEEKLY))["next_due"] == AT_EIGHT

    assert ZoneInfo("Europe/Berlin").utcoffset(datetime(2026, 12, 21)) == timedelta(hours=3)


async def test_only_a_stored_schedule_can_use_a_zone_that_the_package_lacks(served, host_zones):
    due_ms = NOW_MS + 30 * MINUTE
    served.node.log.apply(Schedule("s", "q", b"1", 0, 0, 0, "0 10 * * *", "Europe/Host", 0, "last", NOW_MS, due_ms))

    assert passed(served, 30 * MINUTE) == 1
    assert (await served.post("schedule", WEEKLY | {"zone": "Europe/Host"}))[0] == 400


async def test_unsupported_expression_does_not_crash_the_leader(served, monkeypatch):
    """A node of another release may have accepted an expression that this leader cannot parse."""
    await served.ok("schedule", WEEKLY)
    monkeypatch.setattr(due_times, "CRON_FIELDS", 4)

    assert passed(served, 30 * MINUTE) == reviewed(served, 30 * MINUTE) == 0


async def test_zone_missing_on_this_node_is_retried(served, monkeypatch):
    """Until the zone is available, the listing shows the schedule in UTC."""
    await served.ok("schedule", WEEKLY)
    with monkeypatch.context() as patched:
        patched.setattr(due_times, "_zone", lambda name: ZoneInfo("UTC") if name == "UTC" else _no_zone(name))
        assert passed(served, 30 * MINUTE) == 0
        assert reviewed(served, 30 * MINUTE) == 0
        assert (await shown(served))[0]["next_due"] == "2026-12-21T07:00:10Z"

    assert passed(served, 30 * MINUTE + RETRY_MS) == 1


def _no_zone(name: str) -> ZoneInfo:
    raise BadZone(name)


# Routes


@pytest.mark.parametrize(("limit", "bytes_max"), [(2, 1 << 20), (9, 2_000)])
async def test_page_ends_at_the_limit_or_at_the_byte_limit(served, monkeypatch, limit, bytes_max):
    """Large payloads must not let a response exhaust the node's memory."""
    monkeypatch.setattr(schedule_operations, "DELIVERY_BYTES_MAX", bytes_max)
    for name in ("b", "a2", "a1"):
        await served.ok("schedule", {**HOURLY, "name": name, "payload": "x" * 1_000})

    _, page = await served.get("schedules", limit=limit)
    _, rest = await served.get("schedules", after=page["next"])

    assert [[each["name"] for each in answer["schedules"]] for answer in (page, rest)] == [["a1", "a2"], ["b"]]
    assert rest["next"] is None
    assert [each["name"] for each in await shown(served, prefix="a")] == ["a1", "a2"]


async def test_later_retry_of_a_schedule_request_is_replayed(served):
    key = {"headers": {"Idempotency-Key": "k"}}
    first = await served.ok("schedule", WEEKLY, **key)
    served.host.host_state.wall_clock.own_us = lambda: (NOW_MS + 5 * MINUTE) * 1000

    assert await served.ok("schedule", WEEKLY, **key) == {**first, "replayed": True}
