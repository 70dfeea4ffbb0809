"""Tests that watches and consumers move away from a full node, and that the program learns if all nodes are full.

The cluster is simulated, so a sleep only advances the virtual time.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

import mufakat
import mufakat.sync
from mufakat._adapters.celery.transient import Mailbox
from mufakat._connection import nodes, sessions
from mufakat._connection.sessions import open_session
from mufakat._connection.websocket import NoWebSocket
from mufakat_server.services.queue.local import waiting
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.helpers import eventually
from tests.library.scripted import concurrently, two_nodes

pytestmark = pytest.mark.long

LIMIT = 2
TIMEOUT = 3

WATCHES: dict[str, Callable[[Any, str], Any]] = {
    "cache": lambda client, name: client.cache().watch(name),
    "lock": lambda client, name: client.lock(name).watch(),
}


async def no_websocket(*arguments: Any, **options: Any) -> None:
    raise NoWebSocket


@pytest.fixture(params=["stream"])
def world(request: pytest.FixtureRequest, group: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    if request.param == "http":
        monkeypatch.setattr(nodes, "open_websocket", no_websocket)
    with mufakat_world(seed=1, groups=(group,), settings={"MUFAKAT_WATCHERS_MAX": str(LIMIT)}) as world:
        yield world
        assert world.failures == []


def connect(world: World) -> mufakat.Client:
    return mufakat.connect([world.url(node) for node in world.nodes], timeout=TIMEOUT)


@asynccontextmanager
async def watching(client: mufakat.Client, group: str, count: int) -> AsyncIterator[list[Any]]:
    """Yields watches of the name `k` that have delivered their first event."""
    async with AsyncExitStack() as stack:
        found = [WATCHES[group](client, "k") for _ in range(count)]
        for watch in found:
            stack.push_async_callback(watch.aclose)
            await anext(watch)
        yield found


async def change(client: mufakat.Client, group: str) -> None:
    if group == "cache":
        await client.cache().put("k", 1)
    else:
        await client.ask("lock.acquire", {"key": "k", "client_id": "writer"})


@pytest.mark.parametrize("world", ["stream", "http"], indirect=True)
@pytest.mark.parametrize("group", WATCHES)
def test_watches_fill_all_nodes_and_then_raise_while_calls_stay_at_their_node(world, group):
    async def story():
        async with connect(world) as client, watching(client, group, 1) as first:
            link = client.calls.nodes.chosen(group)
            async with watching(client, group, 3 * LIMIT - 1) as others:
                with pytest.raises(mufakat.Overloaded, match="watchers"):
                    await anext(WATCHES[group](client, "k"))
                await change(client, group)

                assert all([await anext(watch) for watch in (*first, *others)])
                assert client.calls.nodes.chosen(group) is link

    world.run(story())


@pytest.mark.parametrize("world", ["stream", "http"], indirect=True)
@pytest.mark.parametrize("fault", ["kill", "freeze"])
@pytest.mark.parametrize("group", WATCHES)
def test_after_a_failure_each_watch_continues_or_raises(world, group, fault):
    """Five watches need three nodes, so exactly one of them finds no room at the two others."""

    async def story():
        async with connect(world) as client, watching(client, group, 2 * LIMIT + 1) as found:
            reading = [asyncio.ensure_future(anext(watch)) for watch in found]
            address = client.calls.nodes.chosen(group).address
            getattr(next(node for name, node in world.nodes.items() if world.url(name) == address), fault)()
            await asyncio.wait(reading, timeout=60, return_when=asyncio.FIRST_COMPLETED)
            await change(client, group)
            await asyncio.wait(reading, timeout=60)

            errors = [task.exception() for task in reading]
            assert [type(error) for error in errors if error] == [mufakat.Overloaded]

    world.run(story())


@pytest.mark.parametrize("group", ["cache"])
def test_a_watch_raises_if_other_watches_have_all_http_connections(world, group, monkeypatch):
    monkeypatch.setattr(nodes, "open_websocket", no_websocket)
    monkeypatch.setattr(sessions, "open_polling_session", lambda trust: open_session(trust, 1))

    async def story():
        async with connect(world) as client, watching(client, group, 1):
            with pytest.raises(mufakat.Overloaded, match="http_waiting_max"):
                await anext(client.cache().watch("k"))

    world.run(story())


@pytest.mark.parametrize("group", ["cache"])
def test_a_celery_worker_warns_until_a_node_has_room(world, group, caplog):
    async def story():
        received = asyncio.Queue()
        async with connect(world) as client, watching(client, group, 3 * LIMIT) as found:
            mailbox = Mailbox(client, "", "worker", "pidbox")
            async with concurrently(mailbox.listen(received.put_nowait)):
                await asyncio.sleep(2 * TIMEOUT)
                await found[-1].aclose()
                await asyncio.sleep(TIMEOUT)
                await client.cache().put("kombu:pidbox:1", {"method": "ping"})
                return (await received.get()).payload

    assert world.run(story()) == {"method": "ping"}
    assert "MUFAKAT_WATCHERS_MAX" in caplog.text


@pytest.mark.parametrize("world", ["stream", "http"], indirect=True)
@pytest.mark.parametrize("kind", ["consume", "take"])
@pytest.mark.parametrize("group", ["queue"])
def test_consumers_wait_at_other_nodes_if_one_is_full(world, group, kind, monkeypatch):
    monkeypatch.setattr(waiting, "WAITING_MAX", 1)

    async def receive(queue):
        if kind == "take":
            return await (await queue.take(wait=20)).ack()
        async for message in queue.consume():
            return await message.ack()

    async def story():
        async with connect(world) as client:
            receiving = asyncio.gather(*(receive(client.queue(name)) for name in "abc"))
            await asyncio.sleep(1)
            counts = [node.context.services.queue.wait_lists.waiting for node in world.nodes.values()]
            for name in "abc":
                await client.queue(name).send(1)
            return counts, await receiving

    assert world.run(story()) == ([1, 1, 1], [True] * 3)


REQUESTS: dict[str, Callable[[mufakat.Client], Any]] = {
    "queue.consume": lambda client: anext(client.queues(["a", "b"]).consume()),
    "queue.deq": lambda client: client.queue("a").take(wait=1),
    "cache.get": lambda client: client.ask("cache.get", {"key": "a", "wait": 1}, wait=1),
}


@pytest.mark.parametrize(
    ("operation", "limit", "moves"),
    [
        ("queue.consume", "node_listed_queues_max", True),
        ("queue.deq", "node_waiting_max", True),
        ("cache.get", "fill_leases_max", False),
        ("queue.deq", None, False),
    ],
)
async def test_a_request_tries_another_node_only_if_the_limit_is_that_of_the_node(operation, limit, moves):
    rejection = {"reason": "quota", "detail": "No room.", "retry_after_s": 60, **({"limit": limit} if limit else {})}
    async with two_nodes(**{operation.replace(".", "_"): (429, rejection)}) as (client, one, other):
        async with concurrently(REQUESTS[operation](client)) as request:
            await eventually(lambda: request.done() or (one.of(operation) and other.of(operation)))

        assert moves == bool(one.of(operation) and other.of(operation))


async def test_a_sync_watch_raises_after_it_has_tried_each_node():
    def watch(addresses):
        with mufakat.sync.connect(addresses, timeout=0.001) as client:
            next(client.cache().watch("k"))

    async with two_nodes(
        cache_watch=(429, {"reason": "quota", "detail": "500 watchers", "limit": "node_watchers_max"})
    ) as (_, one, other):
        with pytest.raises(mufakat.Overloaded, match="500 watchers"):
            await asyncio.to_thread(watch, [one.address, other.address])

        assert one.of("cache.watch") and other.of("cache.watch")
