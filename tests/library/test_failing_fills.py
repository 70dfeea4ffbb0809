"""Tests that callers of a cached function never wait much longer than they would without a cache."""

import asyncio
import signal
import time
from contextlib import AsyncExitStack, ExitStack
from itertools import count

import pytest

import mufakat
import mufakat.sync
from mufakat._caching import renewing
from mufakat.testing import simulated_cluster
from tests.cluster.tools import wait_until
from tests.library.adapters import Process
from tests.library.queue_tools import three_nodes

pytestmark = pytest.mark.long

CLIENTS, CALLERS_EACH = 5, 10


def crowd(function, prepare=None, **options) -> tuple[float, list]:
    """Calls a cached function from 50 callers in 5 clients. Returns the virtual duration and the outcomes."""

    async def story():
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(mufakat.connect(nodes.addresses)) for _ in range(CLIENTS)]
            await asyncio.gather(*(each.cache().get("connect") for each in clients))
            beside = prepare and await prepare(clients[0], nodes)
            options.update(key="k", tags=["t"], ignore=function.__code__.co_freevars)
            calls = [each.cache().cached(**options)(function) for each in clients] * CALLERS_EACH
            began = time.monotonic()
            outcomes = await asyncio.gather(*(each() for each in calls), return_exceptions=True)
            if beside:
                beside.cancel()
            return time.monotonic() - began, outcomes

    with three_nodes("cache") as nodes:
        return nodes.run(story())


def lasting(seconds: float, fails=lambda run: False):
    """Returns a function that returns the number of its run."""
    runs = count(1)

    async def function():
        run = next(runs)
        await asyncio.sleep(seconds)
        if fails(run):
            raise TimeoutError
        return run

    return function


@pytest.mark.parametrize("seconds", [0.01, 2, 8])
def test_callers_of_a_failing_function_do_not_queue(seconds):
    took, outcomes = crowd(lasting(seconds, fails=lambda _: True))

    assert {*map(type, outcomes)} == {TimeoutError}
    assert took < 2 * seconds + 5


def test_one_failure_is_followed_by_one_shared_run():
    _, outcomes = crowd(lasting(2, fails=lambda run: run == 1))

    assert outcomes.count(2) == CLIENTS * CALLERS_EACH - 1


@pytest.mark.parametrize("seconds", [2, 8])
@pytest.mark.nightly_except("2")
def test_callers_do_not_queue_while_the_tag_keeps_being_invalidated(seconds):
    async def prepare(mk, _):
        async def invalidate():
            while True:
                await mk.cache().invalidate("t")
                await asyncio.sleep(1)

        return asyncio.create_task(invalidate())

    took, outcomes = crowd(lasting(seconds), prepare)

    assert max(outcomes) <= CLIENTS * CALLERS_EACH + 1
    assert took < 2 * seconds + 5


def test_callers_do_not_queue_at_a_full_cache():
    async def fill(mk, _):
        await mk.ask("cache.set_eviction", {"policy": "noeviction"})
        await mk.cache().put_many({f"s{n}": n for n in range(1000)})
        await mk.ask("admin.set_limits", {"group": "cache", "limits": {"lines_max": 1000}})

    took, outcomes = crowd(lasting(0.01), fill)

    assert sorted(outcomes) == [*range(1, 51)]
    assert took < 2


@pytest.mark.nightly
@pytest.mark.parametrize("seconds", [35, pytest.param(290, marks=pytest.mark.nightly)])
def test_slow_function_runs_once(seconds):
    took, outcomes = crowd(lasting(seconds), required=seconds > 60)

    assert {*outcomes} == {1}
    assert took < seconds + 1


@pytest.mark.nightly
def test_lease_survives_a_rolling_restart():
    async def prepare(_, nodes):
        async def restart():
            for node, end in zip(nodes.nodes, (nodes.kill, nodes.stop, nodes.kill), strict=True):
                await asyncio.sleep(12)
                await end(node)
                await nodes.start(node)

        return asyncio.create_task(restart())

    assert {*crowd(lasting(70), prepare, required=True)[1]} == {1}


@pytest.mark.parametrize(("lease", "bound"), [(None, 300), (5, 5), (50, 50)])
@pytest.mark.nightly_except("5-5")
def test_hanging_function_loses_its_lease_at_the_bound(lease, bound):
    began = []

    async def function():
        began.append(time.monotonic())
        await asyncio.sleep(400 if len(began) == 1 else 1)

    crowd(function, lease=lease, required=True)

    assert len(began) == 2
    assert began[1] - began[0] == pytest.approx(bound, abs=1.5)


def test_call_that_starts_after_an_invalidation_gets_the_new_value():
    source = ["old"]

    async def story():
        async with mufakat.connect(nodes.addresses) as mk:

            @mk.cache().cached(key="k", tags=["t"], ignore=["source"])
            async def load():
                value = source[0]
                await asyncio.sleep(45)
                return value

            first = asyncio.create_task(load())
            await asyncio.sleep(1)
            source[0] = "new"
            await mk.cache().invalidate("t")
            later = await asyncio.gather(load(), load(), load())
            return [await first, *later, await mk.cache().get("k")]

    with simulated_cluster(1) as nodes:
        assert nodes.run(story()) == ["new"] * 5


def test_cancelled_caller_is_followed_by_one_shared_run():
    function = lasting(10)

    async def prepare(mk, _):
        first = asyncio.create_task(mk.cache().get_or_set("k", lambda _: function()))
        await asyncio.sleep(1)
        asyncio.get_running_loop().call_later(1, first.cancel)

    took, outcomes = crowd(function, prepare, required=True)

    assert {*outcomes} == {2}
    assert took < 11.5


def test_callers_that_nest_two_keys_in_opposite_order_stop_waiting():
    async def story():
        async with mufakat.connect(nodes.addresses) as mk:

            async def call(outer, inner):
                async def load(_):
                    await asyncio.sleep(1)
                    return await mk.cache().get_or_set(inner, lambda _: asyncio.sleep(0, 7), required=True)

                return await mk.cache().get_or_set(outer, load, required=True)

            return await asyncio.wait_for(asyncio.gather(call("a", "b"), call("b", "a")), 35)

    with simulated_cluster(1) as nodes:
        assert nodes.run(story()) == [7, 7]


async def test_close_does_not_wait_for_a_running_function(node, key, monkeypatch):
    monkeypatch.setattr("mufakat._client.base.CLOSE_SECONDS", 60)
    started = asyncio.Event()

    async def load(_):
        started.set()
        await asyncio.Event().wait()

    async with asyncio.timeout(15), mufakat.connect(node) as client:
        running = asyncio.create_task(client.cache().get_or_set(key, load, required=True))
        await started.wait()
    running.cancel()


@pytest.mark.parametrize("required", [False, True])
async def test_waiter_outlasts_a_function_that_blocks_beyond_its_timeout(node, key, monkeypatch, required):
    monkeypatch.setattr("mufakat._caching.filling.WAIT_SECONDS", 0.2)
    runs = count(1)

    async def load(_):
        await asyncio.sleep(0.1)
        time.sleep(2.5)  # noqa: ASYNC251
        return next(runs)

    async with mufakat.connect(node, timeout=2) as client:
        await client.cache().get(key)
        calls = [client.cache().get_or_set(key + str(required), load, required=required) for _ in range(3)]
        assert await asyncio.gather(*calls) == [1] * 3


async def test_nested_call_with_the_same_key_does_not_wait(mk, key):
    def inner():
        return mk.cache().get_or_set(key, lambda _: asyncio.sleep(0, 7), required=True)

    @mk.cache().cached(key=key, required=True)
    async def outer():
        return await asyncio.create_task(inner()) + 1

    async with asyncio.timeout(20):
        assert await asyncio.gather(*(outer() for _ in range(5))) == [8] * 5


def test_nested_call_of_the_sync_client_does_not_wait(node, key):
    with mufakat.sync.connect(node) as client:
        cache = client.cache()
        assert cache.get_or_set(key, lambda _: cache.get_or_set(key, lambda _: 7) + 1, required=True) == 8


async def test_function_that_blocks_its_loop_keeps_its_lease(node, other, key, monkeypatch):
    for name, seconds in ("LEASE_SECONDS", 2.5), ("OPEN_SECONDS", 0.2), ("CHECK_SECONDS", 0.1):
        monkeypatch.setattr(renewing, name, seconds)
    monkeypatch.setattr("mufakat._caching.filling.LEASE_SECONDS", 2.5)
    runs = count(1)

    async def load(_):
        time.sleep(4)  # noqa: ASYNC251
        return next(runs)

    assert await other.cache().get_or_set(key, load, required=True) == 1 == await other.cache().get(key)


async def test_blocked_loop_is_not_taken_for_an_outage(node, key):
    """The other callers' requests time out while the function blocks. Each would then block the loop again."""
    runs = count(1)

    async def load(_):
        time.sleep(1.2)  # noqa: ASYNC251
        return next(runs)

    async def call(turns: int):
        for _ in range(turns):
            await asyncio.sleep(0)
        return await client.cache().get_or_set(key, load)

    async with mufakat.connect(node) as client:
        await client.cache().get(key)
        assert await asyncio.gather(*(call(3 * number) for number in range(10))) == [1] * 10


COMPUTE = """
import asyncio, os, sys, time, mufakat
async def load(_):
    print("computing", flush=True)
    await asyncio.sleep(0.2)
    print("blocking", flush=True)
    time.sleep(600)
asyncio.run(mufakat.connect(sys.argv[1]).cache().get_or_set(sys.argv[2], load, required=True))
"""


@pytest.mark.parametrize("is_plain_http", [False, True])
@pytest.mark.nightly_except("False")
async def test_lease_ends_soon_after_its_process_is_killed(node, proxy, other, key, tmp_path, is_plain_http):
    load = lasting(4)
    with ExitStack() as stack:
        owner = stack.enter_context(Process(tmp_path, "python", "-c", COMPUTE, proxy if is_plain_http else node, key))
        await asyncio.to_thread(wait_until, lambda: "blocking" in owner.output())
        waiting = asyncio.gather(*(other.cache().get_or_set(key, lambda _: load()) for _ in range(10)))
        owner.stop(signal.SIGKILL)

        # Without the open request, the lease would last for 30 s.
        assert await asyncio.wait_for(waiting, 20) == [1] * 10
