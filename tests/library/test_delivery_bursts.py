"""Tests that simultaneous responses of more than a stream's send buffer do not disconnect a client that reads.

The cluster is simulated, so a sleep only advances the virtual time.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

import aiohttp
import pytest

import mufakat
from mufakat._connection.async_socket import AsyncSocket
from mufakat.testing import simulated_cluster
from mufakat_server.services.base.node.response_budget import ResponseBudget
from mufakat_server.services.protocols.http.stream import outbox, stream

QUEUES, MESSAGES, BATCH = 6, 8, 4
BURST, TEXT = 40, "x" * 10_000


async def subscribe(queue: mufakat.Queue) -> AsyncIterator[mufakat.Message[Any]]:
    async with aclosing(queue.consume(concurrency=BATCH)) as messages:
        async for message in messages:
            yield message


async def take(queue: mufakat.Queue) -> AsyncIterator[mufakat.Message[Any]]:
    while True:
        for message in await queue.take_many(BATCH, wait=20):
            yield message


@pytest.fixture
def overflows(monkeypatch) -> list[stream.Stream]:
    """Shrinks the send buffer to ten messages. Returns the streams that the nodes disconnect."""
    monkeypatch.setattr(outbox, "UNREAD_BYTES_MAX", 100_000)
    monkeypatch.setattr(outbox, "HIGH_WATER_BYTES", 1_000)
    ended, on_overflow = [], stream.Stream._on_overflow
    monkeypatch.setattr(stream.Stream, "_on_overflow", lambda self: (ended.append(self), on_overflow(self)))
    return ended


@pytest.mark.parametrize("receive", [subscribe, take])
def test_a_burst_arrives_in_order_and_uses_no_attempts(receive: Callable[..., Any], overflows):
    async def drain(queue: mufakat.Queue) -> list[tuple[int, int]]:
        seen = []
        async with aclosing(receive(queue)) as messages:
            while len(seen) < MESSAGES:
                async with await anext(messages) as message:
                    seen.append((message.payload[0], message.delivery))
        return seen

    async def story() -> list[list[tuple[int, int]]]:
        async with mufakat.connect(cluster.addresses) as client, asyncio.timeout(60):
            queues = [client.queue(f"q{number}") for number in range(QUEUES)]
            for queue in queues:
                await queue.configure(max_deliveries=1)
                for number in range(MESSAGES):
                    await queue.send([number, "x" * 10_000])
            return await asyncio.gather(*map(drain, queues))

    with simulated_cluster(1) as cluster:
        seen = cluster.run(story())

    assert not overflows
    assert seen == [[(number, 1) for number in range(MESSAGES)]] * QUEUES


@pytest.mark.parametrize(
    ("operation", "body", "key", "different"),
    [
        ("queue.pop", {"queue": "q"}, None, BURST),
        ("queue.pop", {"queue": "q", "wait": 5}, "key {}", BURST),
        ("queue.deq", {"queue": "q"}, "key {}", BURST),
        ("queue.pop", {"queue": "q"}, "replayed", 1),
        ("queue.deq", {"queue": "q", "max": 3}, "replayed", 3),
        ("queue.peek", {"queue": "q", "limit": 2}, None, 2),
        ("cache.get", {"key": "k"}, None, 1),
        ("cache.mget", {"keys": ["k"]}, None, 1),
    ],
)
def test_each_request_of_a_burst_gets_its_response(operation, body, key, different, overflows):
    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client, aiohttp.ClientSession() as session:
            await client.queue("q").send_many([f"<{number}>{TEXT}" for number in range(BURST)])
            await client.cache().put("k", f"<0>{TEXT}")
            socket = await session.ws_connect(f"{cluster.addresses[0]}/stream")
            await socket.receive()
            # The second burst of reads finds a copy at the node.
            for _ in range(2 if operation.startswith("cache") else 1):
                options = [{"idempotency_key": key and key.format(number)} for number in range(BURST)]
                await socket.send_json([[id, operation, body, each] for id, each in enumerate(options, 1)])
                responses = []
                while len(responses) < BURST:
                    responses += await socket.receive_json()
                assert sorted((id, status) for id, status, _ in responses) == [(id + 1, 200) for id in range(BURST)]
                assert len({*re.findall(rf"<(\d+)>{TEXT}", str(responses))}) == different

    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert not overflows


@pytest.mark.parametrize("ending", ["reads", "disconnects", "never reads"])
def test_a_burst_of_pops_waits_while_the_client_does_not_read(ending, overflows, monkeypatch):
    """Otherwise the node would hold all messages in memory, and lose them with the connection."""

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client, aiohttp.ClientSession() as session:
            for _ in range(BURST):
                await client.queue("q").send(TEXT * 20)
            socket = await session.ws_connect(f"{cluster.addresses[0]}/stream")
            await socket.receive()
            transport = socket._response.connection.transport
            transport.pause_reading()
            await socket.send_json([[id + 1, "queue.pop", {"queue": "q"}] for id in range(BURST)])
            await asyncio.sleep(5)
            ready = (await client.queue("q").stats())["ready"]
            assert BURST // 2 < ready < BURST
            if ending != "reads":
                if ending == "disconnects":
                    transport.abort()
                await asyncio.sleep(45)
                assert (await client.queue("q").stats())["ready"] == ready
                return
            transport.resume_reading()
            responses = []
            while len(responses) < BURST:
                responses += await socket.receive_json()
            assert [body["item"] for _, _, body in responses] == [TEXT * 20] * BURST

    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert len(overflows) == (ending == "never reads")


@pytest.mark.long
def test_a_lock_is_renewed_during_a_burst_of_large_pops():
    """The messages take 20 seconds in total, so the renewals must not wait behind all of them."""

    async def story() -> None:
        async with mufakat.connect(cluster.addresses, timeout=60) as client:
            for _ in range(BURST):
                await client.queue("q").send(TEXT * 100)
            network, nodes = cluster.world.network, cluster.world.hosts("nodes")
            for host in set(network.hosts.values()) - set(nodes):
                network.link(nodes[0], host).bytes_per_s = 2_000_000
            async with client.lock("lock", ttl=10):
                pops = [client.ask("queue.pop", {"queue": "q"}, changes=True) for _ in range(BURST)]
                assert [each["item"] for each in await asyncio.gather(*pops)] == [TEXT * 100] * BURST

    with simulated_cluster(1) as cluster:
        cluster.run(story())


@pytest.mark.parametrize("is_after_small_ones", [False, True])
def test_a_frozen_client_holds_few_large_messages(is_after_small_ones, overflows):
    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client, aiohttp.ClientSession() as session:
            socket = await session.ws_connect(f"{cluster.addresses[0]}/stream")
            await socket.receive()
            pops, responses = [[id + 1, "queue.pop", {"queue": "q"}] for id in range(BURST)], []
            if is_after_small_ones:
                await client.queue("q").send_many(range(BURST))
                await socket.send_json(pops)
                while len(responses) < BURST:
                    responses += await socket.receive_json()
                await asyncio.sleep(2)
            for _ in range(BURST):
                await client.queue("q").send(TEXT * 20)
            socket._response.connection.transport.pause_reading()
            await socket.send_json(pops)
            await asyncio.sleep(5)
            assert BURST // 2 < (await client.queue("q").stats())["ready"] < BURST

    with simulated_cluster(1) as cluster:
        cluster.run(story())


def test_many_small_pops_run_at_once(monkeypatch):
    reserved, release = [], outbox.Outbox.release
    monkeypatch.setattr(outbox.Outbox, "release", lambda *it: (reserved.append(it[0]._reserved.used), release(*it)))

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client:
            await client.queue("q").send_many(range(600))
            await asyncio.gather(*[client.ask("queue.pop", {"queue": "q"}, changes=True) for _ in range(600)])

    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert outbox.RESERVED_BYTES_MAX * 0.9 < max(reserved) <= outbox.RESERVED_BYTES_MAX


def test_a_burst_of_reads_takes_turns_within_the_budget(overflows, monkeypatch):
    used, record = [], ResponseBudget.record

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client, aiohttp.ClientSession() as session:
            await client.queue("q").send(TEXT * 20)
            socket = await session.ws_connect(f"{cluster.addresses[0]}/stream")
            await socket.receive()
            await socket.send_json([[id + 1, "queue.peek", {"queue": "q"}] for id in range(BURST)])
            responses = []
            while len(responses) < BURST:
                responses += await socket.receive_json()
            assert {status for _, status, _ in responses} == {200}

    monkeypatch.setattr(ResponseBudget, "bytes_max", 1 << 20)
    monkeypatch.setattr(ResponseBudget, "record", lambda *it: (record(*it), used.append(it[0].used)))
    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert max(used) < 2 << 20


def test_a_slow_client_stays_connected_while_its_buffer_is_full(overflows):
    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client, aiohttp.ClientSession() as session:
            await client.queue("q").send_many([TEXT * 2] * BURST)
            socket = await session.ws_connect(f"{cluster.addresses[0]}/stream")
            network, nodes = cluster.world.network, cluster.world.hosts("nodes")
            for host in set(network.hosts.values()) - set(nodes):
                network.link(nodes[0], host).bytes_per_s = 10_000
            await socket.send_json([[id + 1, "queue.pop", {"queue": "q"}] for id in range(BURST)])
            responses = []
            while len(responses) <= BURST:
                responses += await socket.receive_json()

    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert not overflows


def test_the_library_reads_while_it_cannot_send_a_pong(monkeypatch):
    """A node with a full buffer does not read, so both would wait for each other."""
    send_frame, pongs = AsyncSocket.send_frame, []

    async def send_no_pong(socket: AsyncSocket, data: bytes, opcode: int) -> None:
        if opcode == aiohttp.WSMsgType.PONG:
            pongs.append(data)
            await asyncio.Future()
        await send_frame(socket, data, opcode)

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client:
            await client.queue("q").send(1)
            async with asyncio.timeout(1):
                assert await client.queue("empty").take_many(1, wait=0.5) == []

    monkeypatch.setattr(stream, "PING_SECONDS", 0.1)
    monkeypatch.setattr(AsyncSocket, "send_frame", send_no_pong)
    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert pongs


@pytest.mark.long
def test_a_busy_subscription_does_not_starve_another_one_of_its_connection():
    order = []

    async def work(queue: mufakat.Queue, count: int) -> None:
        acks = []
        async with aclosing(queue.consume(concurrency=32)) as messages:
            while len(acks) < count:
                acks.append(asyncio.ensure_future((await anext(messages)).ack()))
                order.append(queue.name)
            await asyncio.gather(*acks)

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client:
            counts = {client.queue("busy"): 90, client.queue("quiet"): 9}
            for queue, count in counts.items():
                for _ in range(count):
                    await queue.send("x" * 500_000)
            network, nodes = cluster.world.network, cluster.world.hosts("nodes")
            for host in set(network.hosts.values()) - set(nodes):
                network.link(nodes[0], host).bytes_per_s = 125_000_000
            await asyncio.gather(*map(work, counts, counts.values(), strict=False))

    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert order.index("quiet") < 45
