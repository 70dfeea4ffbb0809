"""Tests that simultaneous deliveries of more than a stream's send buffer do not disconnect a client that reads.

The cluster is simulated, so a sleep only advances the virtual time.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

import pytest

import mufakat
from mufakat.testing import simulated_cluster
from mufakat_server.services.protocols.http.stream import outbox, stream

QUEUES, MESSAGES, BATCH = 6, 8, 4


async def subscribe(queue: mufakat.Queue) -> AsyncIterator[mufakat.Message[Any]]:
    async with aclosing(queue.consume(concurrency=BATCH)) as messages:
        async for message in messages:
            yield message


async def take(queue: mufakat.Queue) -> AsyncIterator[mufakat.Message[Any]]:
    while True:
        for message in await queue.take_many(BATCH, wait=20):
            yield message


@pytest.mark.parametrize("receive", [subscribe, take])
def test_a_burst_arrives_in_order_and_uses_no_attempts(receive: Callable[..., Any], monkeypatch):
    # Two batches fill the buffer.
    monkeypatch.setattr(outbox, "UNREAD_BYTES_MAX", 100_000)
    monkeypatch.setattr(outbox, "HIGH_WATER_BYTES", 1_000)
    overflows, on_overflow = [], stream.Stream._on_overflow
    monkeypatch.setattr(stream.Stream, "_on_overflow", lambda self: (overflows.append(self), on_overflow(self)))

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

    with simulated_cluster() as cluster:
        seen = cluster.run(story())

    assert not overflows
    assert seen == [[(number, 1) for number in range(MESSAGES)]] * QUEUES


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
            await asyncio.gather(*map(work, counts, counts.values()))

    with simulated_cluster(1) as cluster:
        cluster.run(story())

    assert order.index("quiet") < 45
