"""Tests how functions get from the event loop to the threads of a pool, and their results back."""

import asyncio
import os
import sys
import threading
from contextlib import closing
from functools import partial
from random import Random

import pytest

from mufakat._runtime.threads import Threads
from tests.helpers import WITHIN_SECONDS


@pytest.fixture
def frequent_switches():
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


async def result_of(call):
    assert await call.wait(WITHIN_SECONDS)
    return call.result()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))])
async def test_slow_function_delays_no_other_while_a_thread_is_free(seed, frequent_switches):
    """A slow function ends only when the test says so. So a function that waits behind one would never start."""
    random, loop = Random(seed), asyncio.get_running_loop()
    size = random.choice((2, 3, 8, 16))
    slow = []

    def block(began, may_end):
        loop.call_soon_threadsafe(began.set)
        return may_end.wait()

    with closing(Threads(size, "work")) as pool:
        for _ in range(30):
            quick, beginnings = {}, []
            for number in range(random.randint(1, 2 * size)):
                if len(slow) < size - 1 and random.random() < 0.4:
                    beginnings.append(began := asyncio.Event())
                    slow.append((may_end := threading.Event(), pool.call(partial(block, began, may_end))))
                else:
                    quick[number] = pool.call(partial(int, number))
                if random.random() < 0.2:
                    await asyncio.sleep(0)

            assert [*quick] == [await result_of(call) for call in quick.values()]
            async with asyncio.timeout(WITHIN_SECONDS):
                await asyncio.gather(*(began.wait() for began in beginnings))

            for _ in range(random.randint(0, len(slow))):
                may_end, call = slow.pop(random.randrange(len(slow)))
                may_end.set()
                assert await result_of(call)
        for may_end, _ in slow:
            may_end.set()


@pytest.mark.parametrize("count", [10, 1_000])
async def test_results_that_are_ready_together_wake_the_loop_once(count, monkeypatch):
    loop, wakeups, have_ended = asyncio.get_running_loop(), [], threading.Event()
    wake = loop.call_soon_threadsafe
    monkeypatch.setattr(loop, "call_soon_threadsafe", lambda *call: wakeups.append(wake(*call)))

    with closing(Threads(1, "work")) as pool:
        calls = [pool.call(partial(int, number)) for number in range(count)]
        pool.submit(have_ended.set)
        assert have_ended.wait(WITHIN_SECONDS)

        assert [await result_of(call) for call in calls] == [*range(count)]
    assert len(wakeups) == 1


@pytest.mark.parametrize("count", [10, 1_000])
async def test_burst_wakes_one_thread_until_that_thread_runs(count):
    with closing(Threads(count, "burst")) as pool:
        # The lock keeps the woken thread from the backlog, as the interpreter lock does while the loop is busy.
        with pool._lock:
            calls = [pool.call(int) for _ in range(count)]
            started = [each for each in threading.enumerate() if each.name.startswith("burst")]
        for call in calls:
            await result_of(call)
    for each in threading.enumerate():
        if each.name.startswith("burst"):
            each.join(WITHIN_SECONDS)

    assert len(started) == 1


async def test_only_a_function_that_has_not_started_can_be_withdrawn():
    began, may_end, ran = threading.Event(), threading.Event(), []

    def stuck():
        began.set()
        may_end.wait()
        raise KeyError("late")

    with closing(Threads(1, "work")) as pool:
        running, waiting = pool.call(stuck), pool.call(lambda: ran.append(True))
        assert began.wait(WITHIN_SECONDS)

        assert (running.withdraw(), waiting.withdraw(), await running.wait(0)) == (False, True, False)
        may_end.set()
        with pytest.raises(KeyError, match="late"):
            await result_of(running)
        await result_of(pool.call(int))

    assert ran == []


async def test_backlog_waits_for_the_existing_threads_if_the_system_refuses_more(monkeypatch, caplog):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    with closing(Threads(2, "work")) as pool:
        with pool._lock:
            calls = [pool.call(partial(int, number)) for number in range(2)]
            monkeypatch.setattr(threading.Thread, "start", refuse)

        assert [await result_of(call) for call in calls] == [0, 1]
    monkeypatch.undo()
    assert "work has 1 threads, and further jobs wait for them" in caplog.text


async def test_forked_child_of_a_function_does_not_repeat_the_backlog(monkeypatch):
    ran = []

    def become_child():
        ran.append(threading.current_thread())
        monkeypatch.setattr(os, "getpid", lambda: 0)

    with closing(Threads(1, "work")) as pool:
        with pool._lock:
            forking = pool.call(become_child)
            pool.call(lambda: ran.append("the next job"))
        await result_of(forking)
        ran[0].join(WITHIN_SECONDS)

    assert ran[1:] == []
