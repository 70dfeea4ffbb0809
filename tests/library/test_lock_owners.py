"""Tests that a lock of the sync client belongs to the code that took it, also in the thread pool of a server."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import Context, copy_context

import pytest

import mufakat
import mufakat.sync


@pytest.fixture
def client(node):
    with mufakat.sync.connect(node) as client:
        yield client


@pytest.fixture
def threads():
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        yield first, second


@contextmanager
def dependency(lock):
    with lock as held:
        yield held


@contextmanager
def stacked_dependency(lock):
    with ExitStack() as stack:
        yield stack.enter_context(lock)


def in_new_context(thread, function, *arguments):
    """Runs the function as anyio and `asyncio.to_thread` do."""
    return thread.submit(Context().run, lambda: function(*arguments)).result()


def directly(thread, function, *arguments):
    return thread.submit(function, *arguments).result()


@pytest.mark.parametrize("run", [in_new_context, directly])
@pytest.mark.parametrize("wrap", [dependency, stacked_dependency, mufakat.sync.Lock.separate])
def test_requests_in_a_pool_release_only_their_own_holds(client, key, threads, run, wrap):
    readers = client.lock(key, shared=True)
    requests = [wrap(readers) for _ in range(3)]
    holds = [run(threads[number % 2], each.__enter__) for number, each in enumerate(requests)]

    for number, each in enumerate(requests):
        run(threads[1 - number % 2], each.__exit__, None, None, None)
        assert [held.safe() for held in holds] == [position > number for position in range(3)]


@pytest.mark.parametrize("run", [in_new_context, directly])
def test_unknown_block_releases_no_hold_that_may_be_in_use(client, key, threads, run, caplog):
    readers = client.lock(key, shared=True)
    holds = [run(thread, readers.__enter__) for thread in threads]

    run(threads[0], readers.__exit__, None, None, None)
    assert "separate()" in caplog.text
    assert all(held.safe() for held in holds)
    run(threads[1], readers.__exit__, None, None, None)
    assert client.ask("lock.status", {"key": key}, changes=False)["holders"] == []


async def test_block_in_a_suspended_generator_is_not_taken_for_another(other, key):
    readers = other.lock(key, shared=True)

    async def stream():
        async with readers as held:
            yield held

    reading = await asyncio.ensure_future(anext(items := stream()))
    await readers.__aenter__()
    await asyncio.create_task(readers.__aexit__(None, None, None))

    assert reading.safe()
    await items.aclose()


def test_ordinary_thread_still_detects_its_own_deadlock(client, key):
    lock = client.lock(key)
    with dependency(lock):
        for again in (lock.acquire, lambda: copy_context().run(lock.acquire), dependency(lock).__enter__):
            with pytest.raises(mufakat.Deadlock, match=r"separate\(\)"):
                again()


def test_nested_locks_of_a_pool_job_have_one_owner(client, key, threads):
    def job():
        with client.lock(key) as outer, dependency(client.lock(key + "2")) as inner:
            return outer.owner == inner.owner

    assert directly(threads[0], job)


def test_sync_leader_learns_of_a_lost_lock_and_leaves_without_an_error(client, key):
    with client.lock(key, ttl=0.6).lead() as me:
        client.ask("lock.force_release", {"key": key})
        assert me.sleep_or_lost(60)
        assert not me.safe()
    with pytest.raises(mufakat.LockLost), client.lock(key) as held:
        client.ask("lock.force_release", {"key": key})
    assert held.lost


async def test_lead_runs_a_period_once(other, key):
    async with other.lock(key, period="day 1").lead():
        pass
    with pytest.raises(mufakat.AlreadyDone):
        await other.lock(key, period="day 1").lead().__aenter__()


@pytest.mark.long
async def test_holder_renews_while_many_tasks_wait_over_plain_http(proxy, key, monkeypatch):
    monkeypatch.setattr("mufakat._connection.sessions.open_session.__defaults__", (5,))

    async def waiter():
        async with client.lock(key, wait=60):
            pass

    async with mufakat.connect(proxy) as client:
        async with client.lock(key, ttl=2):
            waiters = asyncio.gather(*(waiter() for _ in range(20)))
            await asyncio.sleep(2.5)
        await waiters
