"""Tests lock expiry and ownership with a scripted node, for timings that are rare on a real node."""

import asyncio
import time
from collections.abc import AsyncGenerator, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor, wait
from itertools import count, pairwise
from threading import Event
from typing import Any

import pytest

import mufakat
import mufakat.sync
from mufakat._runtime.threads import Portal
from mufakat.backoff import BETWEEN_CALLS
from tests.helpers import WITHIN_SECONDS
from tests.library.scripted import (
    NO_LEADER,
    NOT_HELD,
    ReceivedRequest,
    ScriptedResponse,
    concurrently,
    granted,
    scripted,
    two_nodes,
)


def grant_with_new_token(asked: ReceivedRequest) -> ScriptedResponse:
    """Grants each request with a new token."""
    return granted(token=int(asked.number))


# Expiry


@pytest.mark.long
@pytest.mark.parametrize("is_sure", [True, False])
async def test_late_grant_is_confirmed_by_a_second_request(is_sure):
    """The client cannot know how long the response was in transit, or how long the process was paused."""
    async with scripted(lock_acquire=None) as (client, node):
        acquiring = asyncio.create_task(client.lock("a", ttl=0.9, wait=5).acquire())
        first = await node.wait_asked("lock.acquire")
        await asyncio.sleep(0.35)
        await first.answer(**granted(0.9, token=7))

        second = await node.wait_asked("lock.acquire", 2)
        assert second.body["client_id"] == first.body["client_id"]
        if is_sure:
            await second.answer(**granted(0.9, token=7))
            held = await acquiring
            assert held.token == 7 and 0 < held.expires_in <= 0.9 * 0.95
        else:
            await second.answer(403, reason="forbidden", detail="No more.")
            with pytest.raises(mufakat.Refused):
                await acquiring
            released = await node.wait_asked("lock.release")
            assert released.body == {"key": "a", "client_id": first.body["client_id"]}


@pytest.mark.long
async def test_lock_is_lost_if_the_event_loop_is_blocked_beyond_the_ttl():
    """No timer can run while the loop is blocked, so `lost` must check the clock."""
    async with scripted(lock_acquire=granted(1)) as (client, _):
        with pytest.raises(mufakat.LockLost):
            async with client.lock("a", ttl=1) as held:
                assert not held.lost
                time.sleep(1.05)  # noqa: ASYNC251 - blocks the loop on purpose
                assert held.lost


@pytest.mark.long
async def test_lock_survives_a_freeze_of_the_granting_node():
    """Regression: the lock expired while its renewal waited for the frozen node."""

    def renew(asked: ReceivedRequest) -> ScriptedResponse:
        first = (one.of("lock.acquire") or other.of("lock.acquire"))[0]
        return None if asked.socket is first.socket else granted(2)

    async with (
        two_nodes(lock_acquire=granted(2), lock_renew=renew) as (client, one, other),
        client.lock("a", ttl=2) as held,
    ):
        assert not await held.sleep_or_lost(2.5)


@pytest.mark.long
async def test_lock_is_lost_after_its_ttl_if_renewals_fail(caplog):
    async with scripted(timeout=0.05, lock_acquire=granted(0.6), lock_renew=NO_LEADER) as (client, _):
        with pytest.raises(mufakat.LockLost):
            async with client.lock("a", ttl=0.6):
                await asyncio.sleep(WITHIN_SECONDS)
                pytest.fail("the block was not cancelled")

    assert "cannot renew the lock 'a', which expires in " in caplog.text


@pytest.mark.long
async def test_expiry_during_the_release_does_not_count_as_a_lost_lock():
    async with scripted(lock_acquire=granted(0.3), lock_release=None) as (client, node):
        held = await client.lock("a", ttl=0.3).acquire()
        releasing = asyncio.create_task(held.release())
        release = await node.wait_asked("lock.release")
        await asyncio.sleep(0.3)

        await release.answer(**NOT_HELD)

        assert await releasing


#: A TTL that is over before any response can arrive.
TOO_SHORT = 1e-6


@pytest.mark.long
@pytest.mark.parametrize("wait", [0, 0.4])
async def test_ttl_shorter_than_the_latency_raises_within_the_wait(wait):
    """Regression: the client repeated the request forever, without a backoff."""
    async with scripted(lock_acquire=lambda asked: granted(TOO_SHORT, asked.number)) as (client, node):
        with pytest.raises(mufakat.Unavailable, match="Give `a` a longer `ttl` than 1e-06 s"):
            async with asyncio.timeout(wait + 1):
                await client.lock("a", ttl=TOO_SHORT, wait=wait).acquire()

        # Two requests are sent per backoff, and only a few backoffs fit in the wait.
        assert len(node.of("lock.acquire")) <= 12
        await node.wait_asked("lock.release")


@pytest.mark.long
@pytest.mark.parametrize("answer", [granted(TOO_SHORT), {**NOT_HELD, "token": 1}])
async def test_unlimited_wait_backs_off_if_each_grant_expires_immediately(answer, caplog):
    """The backoff matters because each request is a write to the cluster."""
    asked_s = []

    def grant(_: ReceivedRequest) -> ScriptedResponse:
        asked_s.append(time.monotonic())
        return answer

    async with scripted(lock_acquire=grant) as (client, node):
        async with concurrently(client.lock("a", ttl=TOO_SHORT, wait=None).acquire()):
            await node.wait_asked("lock.acquire", 7)
        await node.wait_asked("lock.release")

    pauses = [later - earlier for earlier, later in pairwise(asked_s)][1::2]
    shortest = [BETWEEN_CALLS.first * BETWEEN_CALLS.factor**n * (1 - BETWEEN_CALLS.jitter) for n in range(3)]
    assert all(pause >= least for pause, least in zip(pauses, shortest, strict=True))
    assert "longer `ttl`" in caplog.messages[0]


@pytest.mark.long
async def test_failover_does_not_extend_a_lock_wait():
    """Regression: the retry used the full wait again, so the lock was granted to a caller that had given up."""
    asked = count(1)
    over = {"ok": False, "reason": "timeout", "holders": []}
    async with scripted(lock_acquire=lambda _: None if next(asked) == 1 else over) as (client, node):
        taking = asyncio.create_task(client.lock("a", wait=1).acquire())
        first = await node.wait_asked("lock.acquire")
        await asyncio.sleep(0.4)

        await first.answer(503, reason="stopping", detail="Ask another node.")

        with pytest.raises(mufakat.LockTimeout):
            await taking
        first_s, second_s, *_ = node.values_of("lock.acquire", "wait")
        assert first_s == pytest.approx(1, abs=0.1) and 0 < second_s <= 0.6


# Owner names


@pytest.mark.parametrize(("release", "names"), [({}, 1), pytest.param(None, 2, marks=pytest.mark.long)])
async def test_nested_locks_share_an_owner_name_unless_a_release_is_pending(release, names):
    """Deadlock detection needs one name per task. But a delayed release would end the next hold under that name."""
    async with scripted(lock_release=release) as (client, node):
        async with client.lock("a"):
            for _ in range(2):
                async with client.lock("b"):
                    pass

        assert names == len({each.body["client_id"] for each in node.of("lock.acquire") if each.body["key"] == "b"})


async def test_each_task_releases_only_its_own_leadership():
    """Regression: a task that had lost the lock released the hold of the next leader."""
    has_lost, may_go = asyncio.Event(), asyncio.Event()

    def grant(_: ReceivedRequest) -> ScriptedResponse:
        return granted(30.0, token=2) if has_lost.is_set() else granted(0.3, token=1)

    async with scripted(lock_acquire=grant, lock_renew=NOT_HELD) as (client, node):
        leading = client.lock("a", ttl=0.3).lead()

        async def lose() -> None:
            async with leading:
                try:
                    await asyncio.Event().wait()
                finally:
                    has_lost.set()
                    await may_go.wait()

        losing = asyncio.create_task(lose())
        await has_lost.wait()
        async with leading as next_one:
            may_go.set()
            await losing

            assert not node.of("lock.release")
            assert next_one.token == 2


# Leaving the block


async def test_abandoned_async_generator_releases_its_own_hold():
    """Regression: Python closes the generator in a separate task, so the lock was renewed forever."""
    async with scripted(lock_acquire=grant_with_new_token) as (client, node):
        lock = client.lock("a", shared=True)
        tokens = asyncio.Queue[int]()

        async def lines() -> AsyncGenerator[int]:
            async with lock as held:
                yield held.token

        async def read(may_end: asyncio.Event) -> None:
            async for token in lines():
                tokens.put_nowait(token)
                await may_end.wait()
                break
            await asyncio.Event().wait()

        ends = [asyncio.Event() for _ in range(3)]
        reading = [asyncio.create_task(read(end)) for end in ends]
        entered = [await tokens.get() for _ in ends]

        for number, end in enumerate(reversed(ends), 1):
            end.set()
            await node.wait_asked("lock.release", number)

        assert [*reversed(entered)] == node.values_of("lock.release", "token")
        for task in reading:
            task.cancel()
        await asyncio.wait(reading)


async def test_lock_of_an_abandoned_async_generator_can_be_acquired_again():
    """Python closes the generator a little later, which must not be reported as a deadlock."""
    async with scripted(lock_acquire=grant_with_new_token) as (client, node):

        async def lines() -> AsyncGenerator[int]:
            async with client.lock("a") as held:
                yield held.token

        for _ in range(2):
            async for _ in lines():
                break

        await node.wait_asked("lock.release", 2)


async def test_lock_can_be_entered_and_exited_by_different_tasks():
    """pytest fixtures do this. The hold of a third task is not affected."""
    async with scripted(lock_acquire=grant_with_new_token) as (client, node):
        lock = client.lock("a", shared=True)
        async with lock as own:
            held = await asyncio.create_task(lock.__aenter__())

            await asyncio.create_task(lock.__aexit__(None, None, None))

            assert [held.token] == node.values_of("lock.release", "token")
            own.ensure_held()
        assert [held.token, own.token] == node.values_of("lock.release", "token")


async def test_exit_from_another_task_reports_a_lost_lock():
    async with scripted(lock_acquire=granted(0.3), lock_renew=NOT_HELD) as (client, _):
        lock = client.lock("a", ttl=0.3)
        held = await asyncio.create_task(lock.__aenter__())
        assert await held.sleep_or_lost(5)

        with pytest.raises(mufakat.LockLost):
            await lock.__aexit__(None, None, None)


async def test_threads_that_share_a_lock_object_release_their_own_holds():
    """Regression: a thread released the most recent hold. A thread may also exit a block that another one entered."""
    inside, may_go = Event(), Event()

    def hold(lock: mufakat.sync.Lock) -> int:
        with lock as held:
            inside.set()
            may_go.wait(10)
            return held.token

    def share() -> list[int]:
        with mufakat.sync.connect(node.address) as mk, ThreadPoolExecutor(1) as other:
            lock = mk.lock("a", shared=True)
            first = other.submit(hold, lock)
            inside.wait(10)
            with lock as held:
                pass
            may_go.set()
            tokens = [held.token, first.result()]
            tokens.append(other.submit(lock.__enter__).result().token)
            lock.__exit__(None, None, None)
            return tokens

    async with scripted(lock_acquire=grant_with_new_token) as (_, node):
        assert await asyncio.to_thread(share) == node.values_of("lock.release", "token")


def interrupted_late(_: Portal, future: Future[Any]) -> None:
    wait([future])
    raise KeyboardInterrupt


def interrupted_early(_: Portal, work: Coroutine[Any, Any, Any]) -> None:
    work.close()
    raise KeyboardInterrupt


async def test_lock_is_released_if_ctrl_c_interrupts_acquire_or_release(monkeypatch):
    """Regression: the lock was renewed forever, although the program did not use it."""

    def work() -> None:
        with mufakat.sync.connect(node.address) as mk:
            with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
                patched.setattr(Portal, "_wait", interrupted_late)
                mk.lock("granted").acquire()
            held = mk.lock("released", period="today").acquire()
            with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
                patched.setattr(Portal, "run", interrupted_early)
                held.release(done=True)
            # Keep the client open, because closing it would release the locks too.
            released.wait(2 * WITHIN_SECONDS)

    released = Event()
    async with scripted() as (_, node):
        working = asyncio.create_task(asyncio.to_thread(work))
        await node.wait_asked("lock.release", 2)
        released.set()
        await working
        releases = [(each.body["key"], each.body.get("done")) for each in node.of("lock.release")]
        assert releases == [("granted", None), ("released", True)]
