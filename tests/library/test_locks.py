"""Tests mutual exclusion, lost locks and cleanup on a real node. `tests/released` covers the normal cases."""

import asyncio
import re
import time
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

import mufakat.sync
from mufakat._connection.link import Answer, NodeLost
from tests.helpers import eventually


async def is_free(client: mufakat.Client, key: str) -> bool:
    """Returns True if the lock has no holders and no waiters."""
    status = await client.ask("lock.status", {"key": key}, changes=False)
    return not status["held"] and not status["queue_length"]


async def until_cancelled() -> None:
    await asyncio.sleep(30)
    pytest.fail("the block was not cancelled")


async def test_lock_excludes_other_clients_and_other_tasks(mk, other, key):
    async def enter(client: mufakat.Client) -> int:
        async with client.lock(key, wait=0.05) as held:
            return held.token

    async with mk.lock(key) as held:
        for client in (mk, other):
            with pytest.raises(mufakat.LockTimeout, match=r"is held by test-.*within 0\.05 s") as refused:
                await asyncio.create_task(enter(client))
            assert refused.value.facts["holders"][0]["token"] == held.token
        assert held.safe()

    assert await enter(other) > held.token


@pytest.mark.long
async def test_a_wait_that_needs_several_requests_lasts_its_full_time(mk, other, key, monkeypatch):
    monkeypatch.setattr("mufakat._locking.waiting.WAIT_SECONDS_MAX", 0.3)
    async with mk.lock(key):
        began = time.monotonic()
        with pytest.raises(mufakat.LockTimeout):
            await other.lock(key, wait=0.55).acquire()

    assert time.monotonic() - began > 0.5


@pytest.mark.long
@pytest.mark.parametrize("ignored", [(), asyncio.CancelledError], ids=["ends", "continues"])
async def test_lost_lock_cancels_its_block(mk, other, key, ignored):
    """A block that continues gets the error at its end. Other libraries had this bug: kazoo#565, curator#985."""
    with pytest.raises(mufakat.LockLost):
        async with mk.lock(key, ttl=0.6) as held:
            await other.ask("lock.force_release", {"key": key})
            with suppress(ignored):
                await until_cancelled()

    assert held.lost
    assert not held.safe()
    with pytest.raises(mufakat.LockLost):
        held.ensure_held()


async def test_forced_release_is_reported_even_before_the_next_renewal(mk, other, key):
    """Regression: two holders worked at the same time, and no error was raised."""
    with pytest.raises(mufakat.LockLost):
        async with mk.lock(key) as held:
            await other.ask("lock.force_release", {"key": key})
            async with other.lock(key, wait=0):
                assert not held.lost

    assert held.lost


async def test_release_returns_false_only_if_the_lock_was_lost(mk, key):
    held = await mk.lock(key).acquire()
    assert [True, True] == [await held.release() for _ in range(2)]

    held = await mk.lock(key).acquire()
    await mk.ask("lock.force_release", {"key": key})
    assert [False, False] == [await held.release() for _ in range(2)]


async def test_retried_release_does_not_count_as_a_lost_lock(mk, key, monkeypatch):
    """The idempotency key replays the first response. Without the key, the retry would get `not_held`."""
    answers = []
    async with mk.lock(key):
        link = mk.calls.nodes.chosen("lock")
        ask = link.ask

        async def lose_first(*asked: Any) -> Answer:
            answers.append(await ask(*asked))
            if len(answers) == 1:
                raise NodeLost("its answer was lost")
            return answers[-1]

        monkeypatch.setattr(link, "ask", lose_first)

    assert [{"ok": True}, {"ok": True, "replayed": True}] == [answer.body for answer in answers]


async def test_deadlock_between_two_tasks_is_reported(mk, key):
    """The cluster can detect it because each task uses one owner name for all its locks."""
    both = asyncio.Barrier(2)

    async def take(first: str, second: str) -> str:
        async with mk.lock(first):
            await both.wait()
            try:
                async with mk.lock(second, wait=20):
                    return "done"
            except mufakat.Deadlock as deadlock:
                assert {step["waits_for_key"] for step in deadlock.cycle} == {first, second}
                return "deadlock"

    outcomes = await asyncio.gather(take(f"{key}-a", f"{key}-b"), take(f"{key}-b", f"{key}-a"))

    assert sorted(outcomes) == ["deadlock", "done"]


@pytest.mark.long
async def test_cancellation_at_any_point_leaves_the_lock_free(mk, other, key):
    """Compare redis-py#3847."""

    async def work() -> None:
        async with mk.lock(key):
            await asyncio.sleep(0)

    for holder in (None, other):
        for turns in count():
            held = await holder.lock(key).acquire() if holder is not None and turns < 30 else None
            task = asyncio.create_task(work())
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            was_cancelled = (await asyncio.gather(task, return_exceptions=True))[0] is not None
            if held is not None:
                await held.release()
            await eventually(lambda: is_free(other, key))
            if not was_cancelled or turns == 60:
                break


async def test_unfinished_period_is_available_to_the_next_holder(mk, other, key):
    with pytest.raises(ZeroDivisionError):
        async with mk.lock(key, period="today"):
            raise ZeroDivisionError
    held = await mk.lock(key, period="today").acquire()
    assert await held.release()

    held = await other.lock(key, period="today").acquire()
    assert await held.release(done=True)

    with pytest.raises(mufakat.AlreadyDone, match="is already done for today"):
        await mk.lock(key, period="today").acquire()


async def test_release_with_done_requires_a_period(mk, other, key):
    """The error is raised immediately, and the lock stays held."""
    async with mk.lock(key) as held:
        with pytest.raises(ValueError, match="without `period`"):
            await held.release(done=True)
        assert not await is_free(other, key)


def test_sync_release_with_done_and_no_period_keeps_the_lock(node, key):
    with mufakat.sync.connect(node) as client, client.lock(key) as held:
        with pytest.raises(ValueError, match="without `period`"):
            held.release(done=True)
        assert client.ask("lock.status", {"key": key}, changes=False)["held"] and held.safe()


def test_sync_client_completes_a_period_once(node, key):
    with mufakat.sync.connect(node) as client:
        with pytest.raises(ZeroDivisionError), client.lock(key, period="today"):
            raise ZeroDivisionError
        with client.lock(key, period="today"):
            pass

        with pytest.raises(mufakat.AlreadyDone):
            client.lock(key, period="today").acquire()


@pytest.mark.long
async def test_program_continues_after_the_block_when_leadership_is_lost(mk, key):
    tokens = []
    for _ in range(2):
        async with mk.lock(key, ttl=0.6).lead() as me:
            tokens.append(me.token)
            assert not await me.sleep_or_lost(0)
            await mk.ask("lock.force_release", {"key": key})
            await until_cancelled()

    assert len(set(tokens)) == 2


async def test_leadership_lost_at_the_end_of_the_block_sets_lost(mk, key):
    """No error is raised, just as when the block is cancelled."""
    async with mk.lock(key).lead() as me:
        await mk.ask("lock.force_release", {"key": key})

    assert me.lost


@pytest.mark.long
async def test_many_locks_are_renewed_together(other, key):
    held = await asyncio.gather(*(other.lock(f"{key}-{n}", ttl=1.5).acquire() for n in range(200)))

    assert len({each._next.when() for each in held}) <= 12


# Several locks, and slots


async def test_callers_that_need_the_same_locks_run_one_at_a_time(mk, other, key):
    """The callers list the keys in different orders, so acquiring them one by one would deadlock."""
    keys, running = [f"{key}-{number}" for number in range(3)], 0

    async def work(client: mufakat.Client, names: list[str]) -> None:
        nonlocal running
        async with client.locks(*names) as held:
            assert list(held.tokens) == names
            running += 1
            await asyncio.sleep(0.01)
            assert running == 1
            running -= 1

    await asyncio.gather(*(work(client, names) for client in (mk, other) for names in (keys, keys[::-1], keys[:2])))

    assert [await is_free(other, name) for name in keys] == [True] * 3


async def test_timeout_names_the_lock_that_was_not_free(mk, other, key):
    async with mk.lock(f"{key}-b"):
        with pytest.raises(mufakat.LockTimeout, match=rf"{re.escape(key)}-b` is held by test-"):
            await other.locks(f"{key}-a", f"{key}-b", wait=0.05).acquire()
        assert await is_free(mk, f"{key}-a")


@pytest.mark.long
async def test_all_locks_are_renewed_until_one_is_lost(other, key):
    """The loss cancels the block and releases the other locks."""
    with pytest.raises(mufakat.LockLost):
        async with other.locks(f"{key}-a", f"{key}-b", ttl=0.6) as held:
            assert not await held.sleep_or_lost(1)
            still_held = [not await is_free(other, name) for name in held.tokens]
            await other.ask("lock.force_release", {"key": f"{key}-b"})
            await until_cancelled()

    assert still_held == [True, True]
    assert await is_free(other, f"{key}-a")


async def test_requesting_an_already_held_lock_raises_deadlock_immediately(mk, key):
    """The task keeps its owner name. Otherwise the cluster could not detect deadlocks with the locks already held."""
    async with mk.lock(f"{key}-b") as held:
        with pytest.raises(mufakat.Deadlock, match="You already hold"):
            await mk.locks(f"{key}-a", f"{key}-b").acquire()
        async with mk.lock(f"{key}-c") as second:
            assert second.owner == held.owner
    async with mk.locks(f"{key}-a", f"{key}-b"):
        pass


async def test_timeout_names_the_holders_of_slots_or_their_different_count(mk, other, key):
    async with mk.lock(key, slots=3, take=3):
        with pytest.raises(mufakat.LockTimeout, match="is held by test-"):
            await other.lock(key, slots=3, wait=0).acquire()
        for wait in (0, 0.05):
            with pytest.raises(mufakat.LockTimeout, match="with 5 `slots`, but a holder asked with 3"):
                await other.lock(key, slots=5, wait=wait).acquire()


def test_sync_client_acquires_several_locks_and_slots(node, key):
    with mufakat.sync.connect(node) as mk, mk.locks(f"{key}-a", f"{key}-b") as held, mk.lock(key, slots=2):
        (holder,) = mk.ask("lock.status", {"key": key}, changes=False)["holders"]

        assert (list(held.tokens), holder["slots"]) == ([f"{key}-a", f"{key}-b"], 2)
