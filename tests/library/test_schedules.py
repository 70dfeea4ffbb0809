"""Tests `Queue.schedule` in a simulated cluster, over weeks of virtual time."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import mufakat
from mufakat.testing import simulated_cluster
from mufakat_server.services.simulation.cluster import SimulatedCluster

BERLIN = ZoneInfo("Europe/Berlin")
#: The Saturday before daylight saving time starts in Berlin.
SATURDAY = datetime(2026, 3, 28, 12, tzinfo=BERLIN)
MONDAY_AT_EIGHT = datetime(2026, 3, 30, 8, tzinfo=BERLIN)

WEEKS_S = 3 * 604_800.0


@pytest.fixture
def nodes() -> Iterator[SimulatedCluster]:
    with simulated_cluster(now=SATURDAY) as nodes:
        yield nodes


async def weekly(mk: mufakat.Client, **more: Any) -> datetime:
    queue = mk.queue("reports")
    return await queue.schedule("report", cron="0 8 * * MON", zone="Europe/Berlin", payload={"of": "week"}, **more)


def test_weekly_message_arrives_every_monday_at_eight(nodes: SimulatedCluster):
    """The leader is killed before the first Monday, and all nodes restart before the second Monday."""

    async def story() -> list[datetime]:
        came = []
        async with mufakat.connect(nodes.addresses) as mk:
            assert await weekly(mk) == MONDAY_AT_EIGHT
            dead = (await nodes.kill_leader("queue")).old
            async for message in mk.queue("reports").consume():
                came.append(nodes.datetime.now(UTC))
                assert message.payload == {"of": "week"}
                await message.ack()
                if len(came) == 2:
                    break
                await nodes.start(dead)
                for node in nodes.nodes:
                    await nodes.kill(node)
                for node in nodes.nodes:
                    nodes.world.nodes[node].start()
            (schedule,) = await mk.queue("reports").schedules()
            assert (schedule.fired, schedule.refused, schedule.outcome) == (2, 0, "fired")
            assert (schedule.last, schedule.next) == (expected[1], expected[1] + timedelta(days=7))
            assert await mk.queue("reports").unschedule("report")
        return came

    expected = [MONDAY_AT_EIGHT, MONDAY_AT_EIGHT + timedelta(days=7)]
    late = [at - due for at, due in zip(nodes.run(story(), within=WEEKS_S), expected, strict=True)]
    assert all(timedelta(0) <= each < timedelta(seconds=0.1) for each in late), late


@pytest.mark.parametrize(("missed", "count"), [("none", 0), ("last", 1), ("all", 3)])
def test_missed_option_selects_the_occurrences_sent_after_an_outage(nodes: SimulatedCluster, missed: Any, count: int):
    """The cluster is down from Saturday to Tuesday."""

    async def story() -> int:
        async with mufakat.connect(nodes.addresses) as mk:
            queue = mk.queue("reports")
            await queue.schedule("daily", cron="0 8 * * *", payload=1, missed=missed)
            for node in nodes.nodes:
                await nodes.kill(node)
            await nodes.sleep_until(datetime(2026, 3, 31, 12, tzinfo=BERLIN))
            for node in nodes.nodes:
                nodes.world.nodes[node].start()
            await asyncio.sleep(10)
            return int((await queue.stats())["ready"])

    assert nodes.run(story(), within=WEEKS_S) == count
