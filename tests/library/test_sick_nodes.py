"""Tests that a client leaves a sick node, and that its locks, jobs and watches continue. The cluster is simulated."""

import asyncio
import logging
from contextlib import aclosing

import pytest

import mufakat
from mufakat._connection import nodes
from mufakat._connection.websocket import NoWebSocket
from tests.helpers import eventually
from tests.library.queue_tools import has_stats, replicated
from tests.library.scripted import concurrently

SICK = "node1"


@pytest.fixture(autouse=True, params=["stream", pytest.param("http", marks=pytest.mark.long)])
def transport(request, monkeypatch):
    """Selects the kind of link. Clients try the nodes in the given order, so they start at `SICK`."""

    async def reject(*_, **__):
        raise NoWebSocket

    monkeypatch.setattr(nodes, "random", lambda: 0.0)
    if request.param == "http":
        monkeypatch.setattr(nodes, "open_websocket", reject)


def slow_link(world) -> None:
    sick, *others = (each.host for each in world.nodes.values())
    for other in others:
        world.network.link(sick, other).delay_us = world.network.link(other, sick).delay_us = (75_000, 75_000)


def stuck_disk(world) -> None:
    world.nodes[SICK].disk.hang()


def is_sick(cluster) -> bool:
    return cluster.world.nodes[SICK].context.host_state.verdict.is_avoided


def address_of(client: mufakat.Client, group: str) -> str:
    return client.calls.nodes.chosen(group).address


async def collect(events, found: list) -> None:
    async with aclosing(events):
        async for each in events:
            found.append(each)


async def lead(cluster, client: mufakat.Client, node: str) -> None:
    for group in cluster.world.groups:
        if await cluster.leader(group) != node:
            await client.calls.ask("admin.transfer_leader", {"group": group, "to": node}, changes=False)


FAULTS = pytest.mark.parametrize(
    ("fault", "leader"),
    [
        (slow_link, "node2"),
        pytest.param(stuck_disk, "node2", marks=pytest.mark.long),
        *(pytest.param(fault, SICK, marks=pytest.mark.nightly) for fault in (slow_link, stuck_disk)),
    ],
)


@FAULTS
@replicated("lock")
async def test_a_short_lock_stays_held_and_waiters_keep_their_places(cluster, mk, fault, leader, caplog):
    order, holders = [], []

    async def wait(client: mufakat.Client, name: str) -> None:
        async with client.lock("a", wait=60):
            order.append(name)

    async def has_waiters(count: int) -> bool:
        return len((await other.calls.ask("lock.status", {"key": "a"}, changes=False))["waiters"]) == count

    await lead(cluster, mk, leader)
    async with (
        mufakat.connect(cluster.addresses[1]) as other,
        concurrently(collect(mk.lock("a").watch(), holders)),
        asyncio.TaskGroup() as tasks,
    ):
        await eventually(lambda: holders)
        old = mk.calls.nodes.chosen("lock")
        async with mk.lock("a", ttl=2):
            tasks.create_task(wait(mk, "first"))
            await eventually(lambda: has_waiters(1))
            tasks.create_task(wait(other, "second"))
            await eventually(lambda: has_waiters(2))
            fault(cluster.world)
            # The work outlasts the verdict, and the time for which a lost waiter keeps its place.
            await asyncio.sleep(12)
        await eventually(lambda: len(holders) == 5)

        assert old.address == cluster.addresses[0] != address_of(mk, "lock")
        assert not old.subscriptions
    assert order == ["first", "second"]
    assert not [each for each in caplog.records if each.name == "mufakat" and each.levelno >= logging.WARNING]


@FAULTS
@pytest.mark.parametrize("is_queue_setting", [False, pytest.param(True, marks=pytest.mark.nightly)])
@replicated("queue")
async def test_each_job_runs_once_on_its_first_attempt(cluster, mk, fault, leader, is_queue_setting):
    finished = []

    async def run(message) -> None:
        async with message:
            await asyncio.sleep(12 if message.payload == 0 else 0.1)
            finished.append((message.payload, message.delivery))

    async def work() -> None:
        async with asyncio.TaskGroup() as tasks:
            async for message in mk.queue("q", visibility=None if is_queue_setting else 3).consume(concurrency=8):
                tasks.create_task(run(message))

    await lead(cluster, mk, leader)
    await mk.queue("q").configure(visibility=3)
    old = mk.calls.nodes.chosen("queue")
    async with mufakat.connect(cluster.addresses[1]) as other, concurrently(work()):
        for number in range(50):
            await other.queue("q").send(number)
            await asyncio.sleep(0.2)
            if number == 2:
                fault(cluster.world)
        # Polling the cluster for so long would take most of the test's time.
        await eventually(lambda: len(finished) >= 50)
        await eventually(lambda: has_stats(other.queue("q"), ready=0, in_flight=0))

        assert old.address == cluster.addresses[0] != address_of(mk, "queue")
        assert old.is_open and not old.subscriptions
    assert sorted(finished) == [(number, 1) for number in range(50)]


@pytest.mark.long
@replicated("queue")
async def test_a_dequeue_in_progress_is_not_requeued(cluster, mk):
    queue, found = mk.queue("q"), []
    await lead(cluster, mk, "node2")
    await asyncio.gather(*map(queue.send, range(100)))

    slow_link(cluster.world)
    async with aclosing(queue.consume(concurrency=2)) as messages, asyncio.TaskGroup() as tasks:
        for _ in range(100):
            message = await anext(messages)
            found.append((int(message.id), int(message._receipt)))
            tasks.create_task(message.ack())

    assert address_of(mk, "queue") != cluster.addresses[0]
    assert found == [(number, number) for number in range(1, 101)]


@replicated("queue")
async def test_prefetched_messages_keep_their_order(cluster, mk):
    queue, found = mk.queue("q"), []
    for number in range(8):
        await queue.send(number)

    async with aclosing(queue.consume(concurrency=4)) as messages:
        for _ in range(8):
            async with await anext(messages) as message:
                found.append((message.payload, message.delivery))
                slow_link(cluster.world)
                await eventually(lambda: address_of(mk, "queue") != cluster.addresses[0])

    assert found == [(number, 1) for number in range(8)]


@FAULTS
@replicated("cache")
async def test_a_cache_watch_moves_without_a_gap(cluster, mk, fault, leader):
    changes, keys = [], [*map(str, range(50))]
    await lead(cluster, mk, leader)
    async with mufakat.connect(cluster.addresses[1]) as other, concurrently(collect(mk.cache().watch(), changes)):
        await eventually(lambda: changes)
        old = mk.calls.nodes.chosen("cache")

        fault(cluster.world)
        for key in keys:
            await other.cache().put(key, 1)
            await asyncio.sleep(0.2)
        await eventually(lambda: changes[-1].key == keys[-1])

        assert old.address == cluster.addresses[0] and not old.subscriptions
    assert [each.key for each in changes[1:]] == keys


@pytest.mark.long
@replicated("queue")
async def test_a_new_client_skips_a_sick_node_and_does_not_return(cluster, mk):
    slow_link(cluster.world)
    await eventually(lambda: is_sick(cluster))

    link = await mk.calls.nodes.find("queue")
    cluster.world.heal()
    await eventually(lambda: not is_sick(cluster), 60)
    await mk.queue("q").send(1)

    assert cluster.addresses[0] != link.address == address_of(mk, "queue")


@pytest.mark.long
@replicated("queue")
async def test_a_client_stays_without_delay_until_it_reaches_a_healthy_node(cluster, mk, monkeypatch):
    loop, checked, is_healthy = asyncio.get_running_loop(), [], nodes.is_healthy

    async def check(session, address, headers) -> bool:
        checked.append(address)
        return await is_healthy(session, address, headers)

    monkeypatch.setattr(nodes, "is_healthy", check)
    await lead(cluster, mk, "node2")
    await mk.queue("q").send(0)
    for node in cluster.nodes[1:]:
        cluster.world.cut("clients", node)
    slow_link(cluster.world)
    await eventually(lambda: is_sick(cluster))

    for number in range(30):
        began_s = loop.time()
        await mk.queue("q").send(number)
        # At most two round trips of the slow link.
        assert loop.time() - began_s < 0.32
        await asyncio.sleep(1)

    assert address_of(mk, "queue") == cluster.addresses[0]
    assert 1 < checked.count(cluster.addresses[1]) <= 6
    cluster.world.mend()
    await eventually(lambda: address_of(mk, "queue") != cluster.addresses[0], 40)
