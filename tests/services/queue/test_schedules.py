"""Schedules: what the leader says when, by a clock of the test's own; and how clients ask for them."""

import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import pytest_asyncio

from mufakat_server.services.node.environment import SYSTEM
from mufakat_server.services.queue.replicated.commands import Configure, Pop
from mufakat_server.services.queue.schedules import due_times
from mufakat_server.services.queue.schedules import operations as schedule_operations
from mufakat_server.services.queue.schedules.commands import Fire, Schedule
from mufakat_server.services.queue.schedules.due_times import BadZone, SharedTimes
from mufakat_server.services.queue.schedules.runner import AGAIN_MS, MADE_UP_MAX, put_right, what_has_come
from mufakat_server.services.queue.schedules.state import Schedules
from mufakat_server.services.replicated.versions import KNOWN, RaiseVersion
from tests.services.queue.driving import Driver
from tests.services.queue.hosting import Queues, queues

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
#: Monday, 2026-12-21T07:30:00+01:00
NOW_MS = 1_797_834_600_000
AT_EIGHT = "2026-12-21T08:00:00+01:00"
WEEKLY = {"name": "report", "queue": "jobs", "payload": {"n": 1}, "cron": "0 8 * * MON", "zone": "Europe/Berlin"}
HOURLY = {"name": "hourly", "queue": "jobs", "payload": 1, "cron": "0 * * * *"}


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        served.host.outside = replace(SYSTEM, wall_us=lambda: NOW_MS * 1000)
        served.node.log.apply(RaiseVersion(KNOWN))
        yield served


def said_of(schedules: Schedules, now_ms: int, since_ms: int | None = None) -> Fire:
    """The next entry of a leader that has kept the schedules since then; by default it has just begun."""
    began_ms = now_ms if since_ms is None else since_ms
    return Fire(tuple(what_has_come(schedules.due(now_ms), now_ms, began_ms, SharedTimes())), now_ms + AGAIN_MS)


async def passed(served: Queues, after_ms: int) -> int:
    """How many messages there are once the leader has said all that has come so long after `NOW_MS`."""
    inner = served.node.machine.inner
    before = inner.store.next_id
    while (command := said_of(inner.store.schedules, NOW_MS + after_ms)).firings:
        served.node.log.apply(command)
    return inner.store.next_id - before


async def shown(served: Queues, **query: Any) -> list[dict[str, Any]]:
    status, answer = await served.get("schedules", **query)
    assert status == 200, answer
    return answer["schedules"]


async def test_a_message_comes_every_monday_at_eight(served: Queues):
    """Not a millisecond before, once, and again in a week."""
    assert (await served.ok("schedule", WEEKLY))["next_due"] == AT_EIGHT

    assert [await passed(served, each) for each in (30 * MINUTE - 1, 30 * MINUTE, 31 * MINUTE)] == [0, 1, 0]
    assert (await served.ok("pop", {"queue": "jobs"}))["item"] == {"n": 1}
    (schedule,) = await shown(served)
    assert schedule == {
        **WEEKLY, "priority": 0, "delay": 0, "ttl": None, "every": None, "missed": "last",
        "next_due": "2026-12-28T08:00:00+01:00", "last_due": AT_EIGHT, "last_outcome": "fired",
        "fired_total": 1, "refused_total": 0,
    }  # fmt: skip


async def test_a_message_comes_every_ten_seconds(served: Queues):
    """Late ones, too: nobody was there for half a minute."""
    await served.ok("schedule", {"name": "tick", "queue": "jobs", "payload": 1, "every": 10})

    assert [await passed(served, each) for each in (9_999, 10_000, 45_000, 50_000)] == [0, 1, 3, 1]


@pytest.mark.parametrize(("missed", "count"), [("none", 0), ("last", 1), ("all", 5)])
async def test_missed_times_are_made_up_for_as_was_said(served: Queues, missed: str, count: int):
    """Five hours without a node. Then it goes on."""
    await served.ok("schedule", {**HOURLY, "missed": missed})

    assert await passed(served, 5 * HOUR) == count
    (schedule,) = await shown(served)
    assert (schedule["last_due"], schedule["last_outcome"]) == (
        "2026-12-21T11:00:00Z", "fired" if count else "missed",
    )  # fmt: skip
    assert await passed(served, 5 * HOUR + 30 * MINUTE) == 1


async def test_so_many_missed_times_are_made_up_for(served: Queues):
    await served.ok("schedule", {"name": "tick", "queue": "jobs", "payload": 1, "every": 1, "missed": "all"})

    assert await passed(served, DAY) == MADE_UP_MAX + MINUTE // 1000


async def test_a_time_that_was_only_late_is_none_that_was_missed(served: Queues):
    """Goal: an election loses no message, also where missed times have none."""
    await served.ok("schedule", {**HOURLY, "missed": "none"})

    assert await passed(served, 30 * MINUTE + 50_000) == 1


@pytest.mark.parametrize(("missed", "count"), [("none", 6), ("last", 6), ("all", 12)])
async def test_missed_times_take_nothing_from_late_ones(served: Queues, missed: str, count: int):
    """Two minutes without a node, the second of which was only late."""
    await served.ok("schedule", {"name": "tick", "queue": "jobs", "payload": 1, "every": 10, "missed": missed})

    assert await passed(served, 2 * MINUTE) == count


async def test_a_full_queue_gets_its_message_once_there_is_room(served: Queues):
    """It is shown, and counted once."""
    served.node.log.apply(Configure("jobs", max_messages=1))
    await served.ok("push", {"queue": "jobs", "payload": 0})
    await served.ok("schedule", WEEKLY)

    assert await passed(served, 30 * MINUTE) == await passed(served, 30 * MINUTE + AGAIN_MS) == 0
    (schedule,) = await shown(served)
    assert (schedule["last_due"], schedule["last_outcome"]) == (AT_EIGHT, "refused")
    assert schedule["refused_total"] == 1
    served.node.log.apply(Pop("jobs"))
    assert await passed(served, 30 * MINUTE + 2 * AGAIN_MS) == 1


@pytest.mark.parametrize("count", [10, 10_000])
def test_a_firing_costs_no_more_where_there_are_thousands(count: int):
    """In calls of functions. All of them are due some day."""
    queues = Driver()
    for number in range(count):
        since_ms = NOW_MS + number
        queues(Schedule(f"{number}", "jobs", b"1", 0, 0, 0, "", "UTC", DAY, "last", since_ms, since_ms + DAY))
    calls = 0

    def on_call(frame: Any, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event == "call"

    sys.setprofile(on_call)
    queues(said_of(queues.machine.store.schedules, NOW_MS + DAY))
    sys.setprofile(None)

    assert queues.machine.store.schedules.next_ms() == NOW_MS + DAY + 1
    assert calls < 120


# Clocks


def reviewed(served: Queues, after_ms: int) -> int:
    """A leader goes over all schedules so long after `NOW_MS`; how many it puts right."""
    schedules = served.node.machine.inner.store.schedules
    times = SharedTimes()
    wrong = [each for each in [put_right(each, NOW_MS + after_ms, times) for each in schedules.named("", "")] if each]
    served.node.log.apply(Fire(tuple(wrong), 0))
    return len(wrong)


async def test_a_clock_that_goes_back_a_little_fires_nothing_twice(served: Queues):
    await served.ok("schedule", WEEKLY)
    assert await passed(served, 31 * MINUTE) == 1

    assert reviewed(served, 0) == 0
    assert [await passed(served, each) for each in (0, 30 * MINUTE, 31 * MINUTE)] == [0, 0, 0]


async def test_a_clock_that_was_wrong_silences_no_schedule(served: Queues):
    """One that was a year ahead fired, and was set right."""
    await served.ok("schedule", WEEKLY)
    assert await passed(served, 365 * DAY) == 1

    assert reviewed(served, 0) == 1
    assert [await passed(served, each) for each in (0, 30 * MINUTE)] == [0, 1]


async def test_an_interval_goes_on_where_the_clock_went_back_a_few_minutes(served: Queues):
    await served.ok("schedule", {"name": "tick", "queue": "jobs", "payload": 1, "every": 10})
    assert await passed(served, 10 * MINUTE) == 6

    assert reviewed(served, MINUTE) == 1
    assert await passed(served, MINUTE + 10_000) == 1


async def test_an_interval_that_was_said_by_a_wrong_clock_goes_on(served: Queues):
    """One that was a year ahead took the schedule, and was set right."""
    served.host.outside = replace(SYSTEM, wall_us=lambda: (NOW_MS + 365 * DAY) * 1000)
    await served.ok("schedule", {"name": "tick", "queue": "jobs", "payload": 1, "every": 10})

    assert reviewed(served, 0) == 1
    assert [await passed(served, each) for each in (0, 10_000, 20_000)] == [0, 1, 1]


async def test_other_rules_for_a_zone_hold_for_the_next_time(served: Queues, monkeypatch: pytest.MonkeyPatch):
    """A node was updated, and leads: in that zone nobody changes the clock any more."""
    await served.ok("schedule", {**WEEKLY, "missed": "none"})
    monkeypatch.setattr(due_times, "_zone", lambda name: ZoneInfo("Europe/Moscow"))

    assert reviewed(served, -2 * HOUR) == 1
    assert await passed(served, 30 * MINUTE - 2 * HOUR) == 1


async def test_an_expression_that_only_others_know_ends_no_leader(served: Queues, monkeypatch: pytest.MonkeyPatch):
    """Goal: nodes of two releases run beside each other."""
    await served.ok("schedule", WEEKLY)
    monkeypatch.setattr(due_times, "CRON_FIELDS", 4)

    assert await passed(served, 30 * MINUTE) == reviewed(served, 30 * MINUTE) == 0


async def test_a_zone_that_only_this_node_lacks_is_tried_again(served: Queues, monkeypatch: pytest.MonkeyPatch):
    """Meanwhile the schedule is shown in UTC."""
    await served.ok("schedule", WEEKLY)
    with monkeypatch.context() as patched:
        patched.setattr(due_times, "_zone", lambda name: ZoneInfo("UTC") if name == "UTC" else _no_zone(name))
        assert await passed(served, 30 * MINUTE) == 0
        assert reviewed(served, 30 * MINUTE) == 0
        assert (await shown(served))[0]["next_due"] == "2026-12-21T07:00:10Z"

    assert await passed(served, 30 * MINUTE + AGAIN_MS) == 1


def _no_zone(name: str) -> ZoneInfo:
    raise BadZone(name)


# Asking


async def test_a_schedule_ends(served: Queues):
    await served.ok("schedule", WEEKLY)

    assert (await served.ok("unschedule", {"name": "report"}))["deleted"]
    assert not (await served.ok("unschedule", {"name": "report"}))["deleted"]
    assert await passed(served, 7 * DAY) == 0
    assert await shown(served) == []


async def test_schedules_are_listed_page_by_page(served: Queues):
    for name in ("b", "a2", "a1"):
        await served.ok("schedule", {**HOURLY, "name": name})

    _, page = await served.get("schedules", limit=2)
    _, rest = await served.get("schedules", after=page["next"])
    assert [[each["name"] for each in answer["schedules"]] for answer in (page, rest)] == [["a1", "a2"], ["b"]]
    assert rest["next"] is None
    assert [each["name"] for each in await shown(served, prefix="a")] == ["a1", "a2"]


async def test_a_page_ends_where_it_has_grown_large(served: Queues, monkeypatch: pytest.MonkeyPatch):
    """Goal: no answer takes a node's memory, however much the messages say."""
    monkeypatch.setattr(schedule_operations, "DELIVERY_BYTES_MAX", 2_000)
    for name in "abc":
        await served.ok("schedule", {**HOURLY, "name": name, "payload": "x" * 1_000})

    _, page = await served.get("schedules")
    _, rest = await served.get("schedules", after=page["next"])
    assert [[each["name"] for each in answer["schedules"]] for answer in (page, rest)] == [["a", "b"], ["c"]]
    assert rest["next"] is None


async def test_a_request_that_is_sent_again_later_is_the_same(served: Queues):
    key = {"headers": {"Idempotency-Key": "k"}}
    first = await served.ok("schedule", WEEKLY, **key)
    served.host.outside = replace(SYSTEM, wall_us=lambda: (NOW_MS + 5 * MINUTE) * 1000)

    assert await served.ok("schedule", WEEKLY, **key) == {**first, "replayed": True}


@pytest.mark.parametrize(
    ("changed", "told"),
    [
        ({"cron": None}, "`cron` or `every`, and only one"),
        ({"every": 5}, "`cron` or `every`, and only one"),
        ({"cron": "0 8 * *"}, "`cron` is no cron expression: it needs five fields"),
        ({"cron": "0 25 * * *"}, "`cron` is no cron expression: bad hour"),
        ({"cron": "0 0 29 2 MON#5", "zone": "Berlin"}, "`zone` must be such as `Europe/Berlin`"),
        ({"cron": "* * */20 * 1L"}, "`cron` names a time that never comes"),
        ({"cron": None, "every": 0.5}, "`every`"),
        ({"cron": None, "every": 5, "zone": "Berlin"}, "`zone` must be such as `Europe/Berlin`"),
        ({"missed": "some"}, "`missed`"),
        ({"name": ""}, "`name` is empty"),
        ({"queue": " jobs"}, "`queue` begins or ends with a space"),
        ({"ttl": 5, "delay": 5}, "`ttl` must be longer than `delay`"),
    ],
)
async def test_what_cannot_be_meant_is_refused(served: Queues, changed: dict[str, Any], told: str):
    body = {name: value for name, value in {**WEEKLY, **changed}.items() if value is not None}
    status, answer = await served.post("schedule", body)

    assert (status, answer["reason"]) == (400, "bad_request")
    assert told in answer["detail"]
    assert served.node.applied == []
