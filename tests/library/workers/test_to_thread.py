"""Tests that `mufakat.to_thread` ends only when its thread does."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import pytest

import mufakat
from tests.library.queue_tools import simulated

TENANT = ContextVar("tenant")


async def test_function_gets_its_arguments_and_the_context():
    TENANT.set("acme")

    found = await mufakat.to_thread(lambda a, function: (a, function, TENANT.get()), 1, function=2)

    assert found == (1, 2, "acme")
    with pytest.raises(ValueError, match="invalid literal"):
        await mufakat.to_thread(int, "x")


async def test_cancellations_wait_for_the_thread_and_its_error_is_logged(caplog):
    loop, started, may_end = asyncio.get_running_loop(), asyncio.Event(), threading.Event()

    def rewrite():
        loop.call_soon_threadsafe(started.set)
        may_end.wait()
        raise OSError("broken")

    calling = asyncio.create_task(mufakat.to_thread(rewrite))
    await started.wait()
    for _ in range(3):
        calling.cancel()
        await asyncio.sleep(0)
    was_done = calling.done()
    may_end.set()
    await asyncio.wait({calling})

    assert (was_done, calling.cancelled()) == (False, True)
    assert "rewrite has failed after its call was cancelled" in caplog.text


def test_cancelled_function_that_waits_for_a_thread_never_runs():
    may_end, calls = threading.Event(), []

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        first = asyncio.create_task(mufakat.to_thread(may_end.wait))
        second = asyncio.create_task(mufakat.to_thread(calls.append, "second"))
        await asyncio.sleep(0)
        second.cancel()
        await asyncio.wait({second})
        may_end.set()
        await first

    asyncio.run(main())

    assert calls == []


@simulated
async def test_job_keeps_its_lock_and_its_place_after_its_timeout(cluster, mk):
    queue, steps = mk.queue("ledgers"), []

    def rewrite():
        steps.append("+")
        time.sleep(6)
        steps.append("-")

    @queue.worker(timeout=1, retry=mufakat.Backoff(first=0.1, max_attempts=3))
    async def close(account):
        async with mk.lock(account):
            await mufakat.to_thread(rewrite)

    await queue.send("acme")
    running = asyncio.create_task(mk.run())
    await asyncio.sleep(30)
    running.cancel()

    (letter,) = await queue.dead.list()
    assert ("".join(steps), "`timeout`" in letter.reason) == ("+-+-+-", True)
