"""Tests that a message with a date is delivered by the leader's wall clock, independently of cluster time."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from aiohttp import ClientSession

import mufakat
from mufakat.testing import simulated_cluster
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.replicated.life_cycle import delays
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, ReachDate
from mufakat_server.services.simulation.cluster import SimulatedCluster
from tests.services.queue.driver import Driver

pytestmark = pytest.mark.long

EVENING = datetime(2026, 12, 20, 20, tzinfo=UTC)
MORNING = datetime(2026, 12, 21, 8, tzinfo=UTC)
DATE_MS = 1_797_840_000_000


def taken(queue: Driver) -> list[bytes]:
    return [each["payload"] for each in queue(Dequeue("q", 9))["messages"]]


def test_overdue_messages_become_ready_in_date_order_over_several_entries(queue, monkeypatch):
    monkeypatch.setattr(delays, "DUE_ALONE_MAX", 2)
    for number in (3, 1, 2):
        queue(Enqueue("q", b"%d" % number, date_ms=DATE_MS + number))

    queue(ReachDate(DATE_MS + 9))
    assert taken(queue) == [b"1", b"2"]

    queue(ReachDate(DATE_MS + 9))
    assert taken(queue) == [b"3"]


# Tests on a simulated cluster


def play(story: Callable[[SimulatedCluster], Awaitable[None]]) -> None:
    """Runs a scenario on three nodes that support dates, starting at `EVENING`."""
    with simulated_cluster(now=EVENING) as cluster:
        nodes = cluster.world.nodes.values()

        def is_upgraded() -> bool:
            return all(node.context and node.context.nodes["queue"].machine.version == KNOWN for node in nodes)

        cluster.world.until(is_upgraded, 60, "the newest version is in force")
        cluster.run(story(cluster))


async def lateness_s(cluster: SimulatedCluster, due: datetime) -> float:
    """Waits for the next message and returns how many seconds after `due` it arrived."""
    async with mufakat.connect(cluster.addresses) as client:
        for _ in range(24):
            if (message := await client.queue("mail").take(wait=3_600)) is not None:
                late_s = (cluster.datetime.now(UTC) - due).total_seconds()
                await message.ack()
                return late_s
    raise AssertionError("no message came")


async def send_in_every_way(cluster: SimulatedCluster) -> int:
    """Sends messages for `MORNING` with each send operation and returns their number."""
    async with mufakat.connect(cluster.addresses) as client:
        queue = client.queue("mail")
        await queue.send("first step")
        step: Any = await queue.take()
        await step.ack(then=[queue.draft("then", at=MORNING)])
        await queue.send("push", at=MORNING, group="g")
        await queue.send_many(["batch"], at=MORNING)
        await client.calls.ask("queue.enq", {"queue": "mail", "value": "enq", "not_before": MORNING.isoformat()})
    return 4


@pytest.mark.parametrize(("ends_h", "late_s_max"), [(-4, 0.2), pytest.param(2, 10, marks=pytest.mark.long)])
def test_outage_does_not_shift_a_date(ends_h, late_s_max):
    """The outage ends before or after the date."""

    async def story(cluster: SimulatedCluster) -> None:
        count = await send_in_every_way(cluster)
        end = MORNING + timedelta(hours=ends_h)

        for name in cluster.nodes:
            await cluster.kill(name)
        await cluster.sleep_until(end)
        await asyncio.gather(*map(cluster.start, cluster.nodes))

        for _ in range(count):
            assert 0 <= await lateness_s(cluster, max(MORNING, end)) < late_s_max

    play(story)


@pytest.mark.nightly
def test_suspended_hosts_do_not_shift_a_date():
    async def story(cluster: SimulatedCluster) -> None:
        due = cluster.datetime.now(UTC) + timedelta(seconds=10)
        async with mufakat.connect(cluster.addresses) as client:
            await client.queue("mail").send(1, at=due)

        for node in cluster.world.nodes.values():
            node.suspend()
        await asyncio.sleep(4)
        for node in cluster.world.nodes.values():
            node.resume()

        assert 0 <= await lateness_s(cluster, due) < 0.2

    play(story)


def test_dates_around_the_current_time_are_on_time():
    async def story(cluster: SimulatedCluster) -> None:
        async with mufakat.connect(cluster.addresses) as client:
            for _ in range(3):
                soon = cluster.datetime.now(UTC) + timedelta(seconds=0.1)
                await client.queue("mail").send(1, at=soon)
                assert 0 <= await lateness_s(cluster, soon) < 0.05, "the leader does not wait for its next poll"

            # A date is rounded up to a millisecond, and a simulated request can take less than that.
            await client.queue("now").send(1, at=cluster.datetime.now(UTC) - timedelta(milliseconds=1))
            assert (await client.queue("now").stats())["ready"] == 1, "ready when the response arrives"

            passed = (cluster.datetime.now(UTC) - timedelta(seconds=10)).isoformat()
            messages = [{"payload": 1, "group": "g", "not_before": passed}, {"payload": 2, "group": "g"}]
            await client.ask("queue.enq_batch", {"queue": "mail", "messages": messages})
            assert (await client.ask("queue.deq", {"queue": "mail"}))["payload"] == 1, "the group keeps its order"

    play(story)


def test_fast_clock_on_a_follower_causes_no_early_delivery():
    async def story(cluster: SimulatedCluster) -> None:
        leader = await cluster.leader("queue")
        follower = next(node for name, node in cluster.world.nodes.items() if name != leader)
        follower.wall_beginning_us += 30_000_000
        due = cluster.datetime.now(UTC) + timedelta(seconds=40)

        async with ClientSession() as session:
            body = {"queue": "mail", "payload": 1, "not_before": due.isoformat()}
            await session.post(cluster.world.url(follower.name) + "/queue/push", json=body, raise_for_status=True)

        assert 0 <= await lateness_s(cluster, due) < 0.2

    play(story)
