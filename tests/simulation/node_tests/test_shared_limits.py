"""Tests in virtual time that the workers at all nodes share a limited queue, and what that costs."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from math import ceil
from typing import NamedTuple

import pytest

import mufakat
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.local.sharing import Sharing
from mufakat_server.services.simulation.world import mufakat_world
from tests.library.scripted import concurrently

pytestmark = pytest.mark.long

JOBS = 60


class Outcome(NamedTuple):
    #: The number of jobs of each worker.
    shares: list[int]
    entries_per_job: float
    seconds: float
    unused_turns: int


def run(limits, workers=(8, 8, 8), *, prefix=None, job_s=0.02, jobs=JOBS, seed=1, prepare=None):
    """Runs a backlog. `workers` has the concurrency of the worker at each node, or 0. The leader comes first."""

    async def story(world):
        leader, now = world.leader("queue"), asyncio.get_running_loop().time
        names = sorted(world.nodes, key=lambda name: world.nodes[name] is not leader)
        done, finished = Counter(), asyncio.Event()

        async def work(name, concurrency):
            async with mufakat.connect(world.url(name)) as mk:
                source = mk.queue("jobs") if prefix is None else mk.queues(prefix=prefix)

                @source.worker(concurrency=concurrency)
                async def job(_):
                    await asyncio.sleep(job_s)
                    done[name] += 1
                    if done.total() == jobs:
                        finished.set()

                await mk.run()

        async with AsyncExitStack() as stack:
            queue = (await stack.enter_async_context(mufakat.connect(world.url(names[0])))).queue("jobs")
            await queue.configure(**limits)
            for name, concurrency in zip(names, workers, strict=True):
                if concurrency:
                    await stack.enter_async_context(concurrently(work(name, concurrency)))
            await asyncio.sleep(0.5)
            if prepare is not None:
                prepare(world, names)
            replica = leader.context.nodes["queue"]
            first, began_s = replica.applied_index(), now()
            await queue.send_many(range(jobs), group="g" if "group_concurrency" in limits else None)
            await finished.wait()
            unused = sum(local_queues(each.context).wait_lists.sharing.unused_turns for each in world.nodes.values())
            entries = (replica.applied_index() - first) / jobs
            return Outcome([done[name] for name in names], entries, now() - began_s, unused)

    with mufakat_world(seed=seed, groups=("queue",)) as world:
        return world.run(story(world), within_s=300)


@pytest.mark.nightly_except("rate", "concurrency", "prefix")
@pytest.mark.parametrize(
    ("limits", "options", "entries_max"),
    [
        pytest.param({"per_second": 20}, {}, 3.3, id="rate"),
        pytest.param({"per_second": 0.5}, {"jobs": 15}, 4.3, id="low rate"),
        pytest.param({"per_second": 20}, {"workers": (1, 1, 1)}, 4.0, id="one job at a time"),
        pytest.param({"per_second": 20}, {"prefix": "jo"}, 3.3, id="prefix"),
        pytest.param({"group_per_second": 20, "group_concurrency": 0}, {}, 3.3, id="rate of a group"),
        pytest.param({"concurrency": 1}, {}, 2.3, id="concurrency"),
    ],
)
def test_equal_workers_share_the_jobs_with_few_empty_dequeues(limits, options, entries_max):
    """A job needs a dequeue and an ack. Under a rate, it also needs the entry that ends its wait."""
    outcome = run(limits, **options)

    assert min(outcome.shares) >= sum(outcome.shares) / 5
    assert outcome.entries_per_job <= entries_max
    assert 0 == outcome.unused_turns


@pytest.mark.nightly_except("limits0-*")
@pytest.mark.parametrize(
    ("limits", "workers"),
    [({"concurrency": 1}, (0, 8, 0)), ({"per_second": 20}, (8, 0, 0)), ({"max_deliveries": 5}, (2, 2, 2))],
)
def test_lone_worker_and_unlimited_queue_never_wait(limits, workers, monkeypatch):
    answers, has_turn = [], Sharing.has_turn
    monkeypatch.setattr(Sharing, "has_turn", lambda *given: answers.append(has_turn(*given)) or answers[-1])

    assert JOBS == sum(run(limits, workers).shares)
    assert False not in answers


def test_each_node_waits_for_a_slow_one_at_most_once_per_second():
    def slow_down(world, names):
        (slow,) = world.hosts(names[2])
        for other in world.hosts("nodes"):
            if other is not slow:
                world.network.link(slow, other).delay_us = (70_000, 70_000)

    outcome = run({"concurrency": 1}, jobs=120, prepare=slow_down)

    assert 0 < outcome.unused_turns <= 2 * ceil(outcome.seconds)
    assert outcome.shares[2] <= outcome.unused_turns
