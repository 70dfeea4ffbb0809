"""Tests that jobs continue while simulated nodes are stopped, killed, frozen or partitioned."""

import asyncio
from collections import Counter
from random import Random
from typing import Any

import pytest

import mufakat
from mufakat.testing import simulated_cluster

#: Longer than a client needs to leave a silent node and connect to another node.
VISIBILITY_SECONDS = 8.0
JOBS = 40


async def trouble(cluster: Any, random: Random, kind: str) -> None:
    """Makes random nodes fail for a while, one at a time."""
    for _ in range(6):
        await asyncio.sleep(random.uniform(2, 10))
        node = random.choice(cluster.nodes)
        await getattr(cluster, kind)(node)
        await asyncio.sleep(random.uniform(0, 12))
        if kind == "cut":
            await cluster.mend()
        else:
            await {"freeze": cluster.thaw}.get(kind, cluster.start)(node)


@pytest.mark.parametrize("kind", ["stop", "kill", "freeze", "cut"])
@pytest.mark.long
def test_each_job_starts_once_despite_node_failures(kind, seed=0):
    """A message is redelivered only if its consumer fails."""
    begun: Counter[int] = Counter()
    random = Random(f"{kind} {seed}")

    async def work(client: mufakat.Client) -> None:
        @client.queue("jobs", visibility=VISIBILITY_SECONDS).worker(concurrency=4)
        async def do(job: int) -> None:
            begun[job] += 1
            await asyncio.sleep(random.choice((0.01, 1, 20)))

        await client.run()

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as one, mufakat.connect(cluster.addresses) as other:
            working = [asyncio.create_task(work(each)) for each in (one, other)]
            troubling = asyncio.create_task(trouble(cluster, random, kind))
            for job in range(JOBS):
                await one.queue("jobs").send(job)
                await asyncio.sleep(random.uniform(0, 3))
            await troubling
            # Longer than any job takes.
            await asyncio.sleep(60)
            assert not (await one.queue("jobs").stats())["in_flight"]
            for task in working:
                task.cancel()

    with simulated_cluster(seed=seed) as cluster:
        cluster.run(story())

    assert begun == Counter(range(JOBS))


def test_job_that_finishes_during_an_outage_is_acknowledged_later():
    """Regression: the client retried the ack for only ten seconds, so the job ran again after half a minute."""
    begun: Counter[str] = Counter()

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client:
            queue = client.queue("jobs")

            @queue.worker()
            async def do(job: str) -> None:
                begun[job] += 1
                await asyncio.sleep(5)

            working = asyncio.create_task(client.run())
            await queue.send_many(["one", "two"])
            await asyncio.sleep(1)
            for node in cluster.nodes[:2]:
                await cluster.kill(node)
            await asyncio.sleep(40)
            for node in cluster.nodes[:2]:
                await cluster.start(node)
            await asyncio.sleep(60)

            stats = await queue.stats()
            assert (stats["in_flight"], stats["ready"], stats["acknowledged_total"]) == (0, 0, 2)
            working.cancel()

    with simulated_cluster() as cluster:
        cluster.run(story())

    assert max(begun.values()) == 1


def test_new_leader_redelivers_the_messages_of_dead_consumers():
    """Known bug 80: in-flight deliveries and acknowledgements must be replicated to survive a leader change."""

    async def story() -> None:
        async with mufakat.connect(cluster.addresses) as client:
            queue = client.queue("jobs")
            await queue.send_many(["done", "held"])
            # These raw deliveries are never extended.
            taken = [await client.ask("queue.deq", {"queue": "jobs", "visibility": 60}) for _ in range(2)]
            await client.ask("queue.ack", {name: taken[0][name] for name in ("msg_id", "receipt")})

            await cluster.kill_leader("queue")

            assert await queue.take(wait=40) is None
            async with await queue.take(wait=30) as message:
                assert ("held", 2) == (message.payload, message.delivery)
            assert await queue.take(wait=100) is None

    with simulated_cluster() as cluster:
        cluster.run(story())
