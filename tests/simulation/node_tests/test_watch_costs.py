"""Tests that idle watches cost nothing, and that stalled ones take bounded memory and harm no other request."""

import asyncio
import gc
import sys
from collections import Counter
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

import mufakat
from mufakat_server.services.base.api.operation import Event
from mufakat_server.services.protocols.http.stream import outbox
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.simulation.fixtures.http_requests import ask

pytestmark = pytest.mark.long


@asynccontextmanager
async def watching(world: World, group: str, bodies: list[dict[str, str]], credit: int) -> AsyncIterator[Any]:
    """Yields a stream to the first node with one watch for each body. The id of the first watch is 1."""
    async with aiohttp.ClientSession() as session, session.ws_connect(f"{world.url('n1')}/stream") as socket:
        await socket.receive()
        await socket.send_json(
            [[id, f"{group}.watch", body, {"credit": credit}] for id, body in enumerate(bodies, 1)]
        )
        count = 0
        while count < len(bodies):
            count += len(await socket.receive_json())
        yield socket


async def change(client: mufakat.Client, group: str, value: str = "") -> None:
    if group == "cache":
        await client.cache().put("k", value)
    else:
        await client.ask("lock.acquire", {"key": "k", "client_id": value or "a", "mode": "S", "value": value})


async def node_calls(world: World, work: Awaitable[Any]) -> int:
    """Returns the number of function calls of the first node during `work`."""
    calls = Counter[Any]()

    def count(frame: Any, event: str, argument: Any) -> None:
        if event in ("call", "c_call"):
            calls[world.loop.process] += 1

    sys.setprofile(count)
    try:
        await work
    finally:
        sys.setprofile(None)
    return calls[world.nodes["n1"].process]


@pytest.mark.parametrize(("group", "field"), [("cache", "key"), ("cache", "prefix"), ("lock", "key")])
def test_watches_of_other_names_add_no_cost_to_a_change_or_to_idle_time(group, field):
    def costs(count: int) -> tuple[int, int]:
        async def story():
            bodies = [{field: "k"}, *({field: f"other{number}"} for number in range(count))]
            async with mufakat.connect(world.url("n1")) as client, watching(world, group, bodies, 10):
                await change(client, group, "first")
                await asyncio.sleep(1)
                return await node_calls(world, change(client, group)), await node_calls(world, asyncio.sleep(11))

        with mufakat_world(seed=1, nodes=1, groups=(group,)) as world:
            return world.run(story())

    (few_change, few_idle), (many_change, many_idle) = costs(100), costs(1_000)

    assert 0 < many_change <= 1.1 * few_change
    assert 0 < many_idle <= 1.1 * few_idle


@pytest.mark.parametrize("group", ["cache", "lock"])
def test_stalled_watches_keep_no_events_and_later_learn_the_current_state(group):
    limit = 20_000

    async def story():
        bodies = [{"key": "k"}] * 5
        async with mufakat.connect(world.url("n1")) as client, watching(world, group, bodies, 2) as socket:
            for number in range(60):
                await change(client, group, str(number))
                usage = (await client.ask("admin.limits", changes=False))["fixed"][group]["node_watch_bytes_max"]
                assert usage["used"] <= usage["value"] == limit
            assert sum(type(each) is Event for each in gc.get_objects()) <= before
            await socket.send_json([[9, "$credit", {"of": 1, "count": 1}]])
            events = []
            while len(events) < 2:
                events += [body for id, _, body in await socket.receive_json() if id == 1]
            return events[1]["data"]

    before = sum(type(each) is Event for each in gc.get_objects())
    with mufakat_world(seed=1, nodes=1, groups=(group,), settings={"MUFAKAT_WATCH_BYTES_MAX": str(limit)}) as world:
        data = world.run(story())

    assert data["reason"] == "slow" if group == "cache" else data["holder_count"] == 60


@pytest.mark.parametrize("group", ["cache", "lock"])
def test_one_change_for_many_watches_does_not_overflow_their_stream(group, monkeypatch):
    """An overflow would disconnect the client, with all its waiting requests and messages."""
    monkeypatch.setattr(outbox, "HIGH_WATER_BYTES", 1_000)
    count = 200

    async def story():
        bodies = [{"key": "k"}] * count
        async with mufakat.connect(world.url("n1")) as client, watching(world, group, bodies, 10) as socket:
            monkeypatch.setattr(outbox, "UNREAD_BYTES_MAX", 2_000)
            await change(client, group)
            ids = []
            while len(ids) < count:
                ids += [id for id, _, _ in await socket.receive_json()]
            return sorted(ids)

    with mufakat_world(seed=1, nodes=1, groups=(group,)) as world:
        assert world.run(story()) == [*range(1, count + 1)]


def test_event_waits_until_no_other_node_serves_the_old_value():
    """A client whose watch has left a full node reads at another node than the one that sends the events."""

    async def story():
        leader = next(name for name, node in world.nodes.items() if node.context.nodes["cache"].leads)
        holder = next(name for name in world.nodes if name != leader)
        async with mufakat.connect(world.url(leader)) as client, aiohttp.ClientSession() as session:

            async def read() -> Any:
                async with session.post(f"{world.url(holder)}/cache/get", json={"key": "k"}) as response:
                    return (await response.json()).get("val")

            await client.cache().put("k", "old")
            assert await read() == "old"
            watch = client.cache().watch("k")
            await anext(watch)
            world.isolate(holder)
            writing = asyncio.create_task(client.cache().put("k", "new"))
            await anext(watch)
            has_lease = world.nodes[holder].context.nodes["cache"].may_serve_locally()
            await writing
            await watch.aclose()
            return has_lease

    with mufakat_world(seed=1, groups=("cache",)) as world:
        assert not world.run(story())


def test_watches_that_resume_share_the_memory_of_their_missed_changes():
    async def story():
        async with mufakat.connect(world.url("n1")) as client:
            since = str(await client.cache().put("before", 1))
            await client.cache().put_many({f"k{number}": 1 for number in range(100)})
            async with watching(world, "cache", [{"prefix": "k", "since": since}] * 20, 1):
                return world.nodes["n1"].context.metrics.registry.get_sample_value("cache_watch_gaps_total")

    with mufakat_world(seed=1, nodes=1, groups=("cache",), settings={"MUFAKAT_WATCH_BYTES_MAX": "100000"}) as world:
        assert world.run(story()) == 0


def test_a_node_that_is_cut_off_waits_only_once_for_the_release_of_many_changes():
    async def story():
        leader = world.leader("cache").name
        watched, holder = (name for name in world.nodes if name != leader)
        async with mufakat.connect(world.url(watched)) as client, mufakat.connect(world.url(leader)) as writer:
            await ask(f"{world.url(holder)}/cache/put", {"key": "k0", "val": 0})
            watch = client.cache(prefix="k").watch()
            await anext(watch)
            world.nodes[holder].freeze()
            values = {f"k{number}": 1 for number in range(1_000)}
            writing = asyncio.create_task(writer.cache().put_many(values))
            await asyncio.sleep(0.02)
            world.isolate(watched)
            world.nodes[holder].thaw()
            began_s = asyncio.get_running_loop().time()
            causes = {(await anext(watch)).cause for _ in values}
            await writing
            await watch.aclose()
            return causes, asyncio.get_running_loop().time() - began_s

    with mufakat_world(seed=1, groups=("cache",)) as world:
        causes, seconds = world.run(story())

    assert causes == {"write"}
    assert seconds < 5
