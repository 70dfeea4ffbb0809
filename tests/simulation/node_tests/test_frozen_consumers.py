"""Tests in virtual time that a frozen client delays a healthy worker by at most one visibility timeout."""

import asyncio
from random import Random

import pytest

import mufakat
from mufakat.testing import simulated_cluster
from tests.library.scripted import concurrently
from tests.tiers import seeds

pytestmark = pytest.mark.long

VISIBILITY_S = 3
SLACK_S = 0.5
JOBS = 12


async def work(mk, source, done):
    @source.worker(concurrency=20)
    async def job(number):
        await asyncio.sleep(0.01)
        done.append(number)

    await mk.run()


async def poll(mk, source, done):
    async def one_after_another():
        while True:
            async with await source.take(wait=600) as message:
                done.append(message.payload)

    await asyncio.gather(*(one_after_another() for _ in range(5)))


CONSUMERS = {
    "queue": lambda mk, done: work(mk, mk.queue("jobs"), done),
    "list": lambda mk, done: work(mk, mk.queues(["other", "jobs"]), done),
    "prefix": lambda mk, done: work(mk, mk.queues(prefix="jo"), done),
    "long polls": lambda mk, done: poll(mk, mk.queue("jobs"), done),
}


async def consume(kind, address, done):
    async with mufakat.connect(address) as mk:
        await CONSUMERS[kind](mk, done)


@pytest.mark.parametrize("kind", CONSUMERS)
@seeds(1, nightly=8)
def test_frozen_consumer_costs_one_timeout_and_continues_when_it_thaws(kind, seed):
    random, healthy, thawed = Random(f"{kind} {seed}"), [], []

    async def story(cluster):
        leader = cluster.nodes.index(await cluster.leader("queue"))
        frozen_at, healthy_at = (cluster.addresses[leader - random.randrange(3) * bool(seed)] for _ in range(2))
        async with mufakat.connect(cluster.addresses) as mk:
            queue = mk.queue("jobs")
            await queue.configure(concurrency=random.choice([1, 2]), visibility=VISIBILITY_S, max_deliveries=2)
            process = cluster.world.new_client("frozen")
            task = process.start(consume(kind, frozen_at, thawed), "consume")
            await asyncio.sleep(0.5)
            process.freeze()
            await queue.send_many(range(JOBS))
            await asyncio.sleep(0.2)
            assert (await queue.stats())["in_flight"]

            async with concurrently(consume("queue", healthy_at, healthy)):
                await asyncio.sleep(VISIBILITY_S + SLACK_S)
            assert [*range(JOBS)] == sorted(healthy)

            await queue.send(JOBS)
            process.thaw()
            await asyncio.sleep(SLACK_S)
            process.call_soon(task.cancel)
            await asyncio.sleep(SLACK_S)
            assert JOBS in thawed

    with simulated_cluster(seed=seed) as cluster:
        cluster.run(story(cluster))
