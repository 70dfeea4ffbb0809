"""Tests the library with a program's task factory. The nightly part `eager` runs all its tests with eager tasks."""

import asyncio
import warnings

import pytest

import mufakat
from mufakat._runtime.tasks import start_task
from tests.helpers import eventually
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import concurrently


def strict_factory(loop, work, *, name=None, context=None):
    """Rejects `eager_start`, as a factory for Python 3.13 may do."""
    return asyncio.Task(work, loop=loop, name=name, context=context)


@pytest.mark.parametrize("factory", [None, asyncio.eager_task_factory, strict_factory])
async def test_tasks_start_in_order_in_the_next_iteration_unless_they_are_cancelled(factory):
    asyncio.get_running_loop().set_task_factory(factory)
    started = []

    async def work(name):
        started.append(name)
        return name

    with warnings.catch_warnings(record=True, action="always") as warned:
        async with asyncio.TaskGroup() as group:
            tasks = [start_task(work("a"), name="first"), start_task(work("b"), group=group), start_task(work("c"))]
            tasks.pop().cancel()
            assert [] == started
            await asyncio.sleep(0)
            assert ["a", "b"] == started

    assert (["a", "b"], "first", []) == ([each.result() for each in tasks], tasks[0].get_name(), warned)


@pytest.fixture
async def eager():
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)


async def test_locks_jobs_and_the_cache_work_with_eager_tasks(eager, mk, key):
    queue, follow_ups, cache = mk.queue(key), mk.queue(f"{key} 2"), mk.cache()

    async def compute(_):
        return 10

    @queue.worker
    async def job(number: int) -> None:
        async with mk.locks(key, f"{key} 2", wait=60):
            total = number + await cache.get_or_set(key, compute)
        await mufakat.current_message().ack(then=[follow_ups.draft(total)])

    async with concurrently(mk.run()):
        await asyncio.gather(*map(queue.send, range(5)))
        await eventually(lambda: has_stats(queue, acknowledged_total=5))

    assert [(total, 1) for total in range(10, 15)] == sorted(
        (each.payload, each.delivery) for each in await follow_ups.take_many(10)
    )


async def is_eager() -> bool:
    task = asyncio.create_task(asyncio.Lock().acquire())
    has_run = task.done()
    await task
    return has_run


async def test_the_option_reaches_a_real_loop(pytestconfig):
    assert pytestconfig.getoption("eager_tasks") == await is_eager()


@pytest.mark.long
@simulated
async def test_the_option_reaches_a_simulated_loop(cluster, mk, pytestconfig):
    assert pytestconfig.getoption("eager_tasks") == await is_eager()
