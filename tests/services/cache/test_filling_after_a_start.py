"""A node that has just started knows less than the others, and takes no lease from anybody for that."""

import asyncio

import aiohttp

from mufakat_server.services.simulation.world import mufakat_world


def test_a_retry_elsewhere_keeps_its_lease_though_the_first_node_has_just_started():
    """Goal: a client asks a node that has not applied its log yet, leaves, and is told the lease by another. What the
    first node then hears for nobody, it gives back for itself alone."""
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
