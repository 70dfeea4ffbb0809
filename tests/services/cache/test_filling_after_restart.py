"""Tests that a newly started node with outdated state does not cancel a fill lease that a client holds."""

import asyncio

import aiohttp

from mufakat_server.services.simulation.world import mufakat_world


def test_retry_on_another_node_keeps_its_lease_while_the_first_node_starts():
    """A client calls a node that has not applied its log yet, disconnects, and gets the lease from another node.

    The first node later receives the same lease, but has no caller for it. It must return only its own grant.
    """
    body = {"key": "k", "lease_ttl": 20, "wait": 5}
    claim = {"Idempotency-Key": "of both"}
    with mufakat_world(seed=3, groups=("cache",)) as world:
        world.sleep(2)
        leader = world.leader("cache")
        assert leader is not None
        late = next(node for node in world.nodes.values() if node is not leader)
        late.stop()
        world.sleep(2)
        for node in world.nodes.values():
            if node is not late:
                world.network.link(late.host, node.host).delay_us = (50_000, 80_000)

        async def ask_and_leave(session: aiohttp.ClientSession) -> None:
            late.start()
            while True:
                try:
                    async with asyncio.timeout(0.01):
                        await session.post(world.url(late.name) + "/cache/get", json=body, headers=claim)
                except aiohttp.ClientConnectionError:
                    await asyncio.sleep(0.001)
                except TimeoutError:
                    return

        async def fill() -> dict[str, object]:
            async with aiohttp.ClientSession() as session:
                url = world.url(leader.name)
                asked = session.post(url + "/cache/get", json=body, headers=claim)
                _, told = await asyncio.gather(ask_and_leave(session), asked)
                lease = (await told.json())["lease"]
                await asyncio.sleep(2)
                put = await session.post(url + "/cache/put", json={"key": "k", "val": 1, "lease": lease})
                return await put.json()

        assert world.run(fill())["ok"]
