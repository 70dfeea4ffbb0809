"""Tests long waits, watches and the errors of writes while nodes fail, on virtual time."""

import asyncio

import pytest

import mufakat
from mufakat._connection.websocket import NoWebSocket
from tests.library.queue_tools import three_nodes

pytestmark = pytest.mark.long


def run(story, group="lock"):
    with three_nodes(group) as nodes:
        return nodes.run(story(nodes))


async def lose_the_majority(nodes, seconds=20):
    for node in nodes.nodes[:2]:
        await nodes.kill(node)
    await asyncio.sleep(seconds)
    await asyncio.gather(*map(nodes.start, nodes.nodes[:2]))


async def freeze_the_majority(nodes):
    await asyncio.gather(*map(nodes.freeze, nodes.nodes[:2]))
    await asyncio.sleep(10)
    await asyncio.gather(*map(nodes.thaw, nodes.nodes[:2]))


def one_by_one(end: str, begin: str, seconds: float):
    async def fault(nodes):
        for node in nodes.nodes:
            await getattr(nodes, end)(node)
            await asyncio.sleep(seconds)
            await (nodes.mend() if begin == "mend" else getattr(nodes, begin)(node))
            await asyncio.sleep(3)

    return fault


FAULTS = {
    "stop": one_by_one("stop", "start", 2),
    "kill": one_by_one("kill", "start", 0),
    "freeze": one_by_one("freeze", "thaw", 8),
    "cut": one_by_one("cut", "mend", 8),
    "frozen majority": freeze_the_majority,
    "outage": lose_the_majority,
}


@pytest.mark.parametrize(("fault", "at"), [*((each, 5) for each in FAULTS), ("outage", 3410), ("outage", 3595)])
@pytest.mark.nightly_except("kill-5", "outage-3595")
def test_waiters_keep_their_order(fault, at):
    async def story(nodes):
        order = []

        async def wait(number):
            await asyncio.sleep(number * 0.3)
            async with mufakat.connect(nodes.addresses) as own, own.lock("k", wait=None):
                order.append(number)

        async with mufakat.connect(nodes.addresses) as mk:
            holder = {"key": "k", "client_id": "holder"}
            await mk.ask("lock.acquire", holder)
            waiting = asyncio.gather(*map(wait, range(9)))
            await asyncio.sleep(at)
            await FAULTS[fault](nodes)
            await asyncio.sleep(200 if at > 60 else 5)
            await mk.ask("lock.release", holder)
            await waiting
        return order

    assert run(story) == [*range(9)]


def test_waiter_leaves_a_frozen_node_over_plain_http(monkeypatch):
    async def no_websocket(*_, **__):
        raise NoWebSocket

    async def story(nodes):
        async with mufakat.connect(nodes.addresses) as mk:
            await mk.ask("lock.acquire", {"key": "k", "client_id": "holder", "ttl": 10})
            waiting = asyncio.create_task(mk.lock("k", wait=None).acquire())
            await asyncio.sleep(1)
            (waiter,) = (await mk.ask("lock.status", {"key": "k"}, changes=False))["waiters"]
            await nodes.freeze(waiter["node"])
            return (await asyncio.wait_for(waiting, 20)).safe()

    monkeypatch.setattr("mufakat._connection.nodes.open_websocket", no_websocket)
    assert run(story)


def test_long_wait_ends_at_its_limit_and_cancellation_leaves_the_wait_list():
    async def story(nodes):
        async with mufakat.connect(nodes.addresses) as mk:
            await mk.ask("lock.acquire", {"key": "k", "client_id": "holder"})
            began = asyncio.get_running_loop().time()
            limited = asyncio.create_task(mk.lock("k", wait=3700).acquire())
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(mk.lock("k", wait=None).acquire(), 3500)
            with pytest.raises(mufakat.LockTimeout):
                await limited
            took = asyncio.get_running_loop().time() - began
            return round(took), (await mk.ask("lock.status", {"key": "k"}, changes=False))["waiters"]

    assert run(story) == (3700, [])


@pytest.mark.parametrize("timeout", [2, 5, 10])
@pytest.mark.nightly_except("5")
def test_write_without_a_majority_is_reported_as_not_done(timeout):
    async def story(nodes):
        for node in nodes.nodes[:2]:
            await nodes.kill(node)
        await asyncio.sleep(30)
        async with mufakat.connect(nodes.addresses, timeout=timeout) as mk:
            with pytest.raises(mufakat.Unavailable, match="majority"):
                await mk.cache().incr("n")
        await asyncio.gather(*map(nodes.start, nodes.nodes[:2]))
        async with mufakat.connect(nodes.addresses) as mk:
            return await mk.cache().get("n")

    assert run(story, "cache") is None


def test_write_that_a_leader_has_appended_stays_unknown():
    async def story(nodes):
        leader = await nodes.leader("cache")
        async with mufakat.connect(nodes.addresses[nodes.nodes.index(leader)]) as mk:
            await mk.cache().incr("n")
            for node in set(nodes.nodes) - {leader}:
                await nodes.freeze(node)
            with pytest.raises(mufakat.OutcomeUnknown):
                await mk.cache().incr("n")

    run(story, "cache")


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.nightly_except("kill", "cut")
def test_watch_continues_after_a_fault_without_repeating_an_event(fault):
    async def story(nodes):
        async with mufakat.connect(nodes.addresses) as mk:
            seen = []

            async def follow():
                async for holders in mk.lock("k").watch():
                    seen.append([each.value for each in holders])

            following = asyncio.create_task(follow())
            await asyncio.sleep(1)
            async with mk.lock("k", ttl=600, value="first"):
                await FAULTS[fault](nodes)
                await asyncio.sleep(5)
            await asyncio.sleep(5)
            following.cancel()
            return seen

    assert run(story) == [[], ["first"], []]
