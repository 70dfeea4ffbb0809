"""Tests `Client.lock`: mutual exclusion, lost locks and cleanup. `tests/released` covers the normal cases."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Any

import pytest

import mufakat.sync
from mufakat._link import Answer, NodeLost
from tests.helpers import eventually
from tests.library.conftest import is_free


async def is_waited_for(client: mufakat.Client, key: str) -> bool:
    return bool((await client.ask("lock.status", {"key": key}, changes=False))["queue_length"])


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


async def test_lost_lock_cancels_its_block(mk, other, key):
    """Other libraries had this bug: kazoo#565, curator#985."""
    with pytest.raises(mufakat.LockLost):
        async with mk.lock(key, ttl=0.6) as held:
            await other.ask("lock.force_release", {"key": key})
            await asyncio.sleep(30)

    assert held.lost
    assert not held.safe()
    with pytest.raises(mufakat.LockLost):
        held.ensure_held()


async def test_block_that_ignores_cancellation_gets_lock_lost_at_its_end(mk, key):
    """The caller must learn that its work may have overlapped with another holder's work."""
    with pytest.raises(mufakat.LockLost):
        async with mk.lock(key, ttl=0.6) as held:
            await mk.ask("lock.force_release", {"key": key})
            while not held.lost:
                try:
                    await asyncio.sleep(0.01)
                except asyncio.CancelledError:
                    continue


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


async def test_completed_period_is_not_repeated(mk, other, key):
    """This also applies to waiters. The lock still works without a period, and for other periods."""

    async def work(client: mufakat.Client, period: str | None) -> None:
        async with client.lock(key, period=period):
            pass

    async with mk.lock(key, period="2026-12-20"):
        waiting = asyncio.create_task(work(other, "2026-12-20"))
        await eventually(lambda: is_waited_for(other, key))

    for again in (waiting, work(mk, "2026-12-20")):
        with pytest.raises(mufakat.AlreadyDone, match="is already done for 2026-12-20"):
            await again
    await work(other, None)
    await work(other, "2026-12-21")


async def test_unfinished_period_is_available_to_the_next_holder(mk, other, key):
    with pytest.raises(ZeroDivisionError):
        async with mk.lock(key, period="today"):
            raise ZeroDivisionError
    held = await mk.lock(key, period="today").acquire()
    assert await held.release()

    held = await other.lock(key, period="today").acquire()
    assert await held.release(done=True)

    with pytest.raises(mufakat.AlreadyDone):
        await mk.lock(key, period="today").acquire()


async def test_release_with_done_requires_a_period(mk, other, key):
    """The error is raised immediately, and the lock stays held."""
    async with mk.lock(key) as held:
        with pytest.raises(ValueError, match="without `period`"):
            await held.release(done=True)
        assert not await is_free(other, key)


async def test_sync_client_completes_a_period_once(node, key):
    def work() -> list[str]:
        told = []
        with mufakat.sync.connect(node) as client:
            for error in (ZeroDivisionError, None, None):
                try:
                    with client.lock(key, period="today"):
                        told.append("works")
                        if error is not None:
                            raise error
                except (ZeroDivisionError, mufakat.AlreadyDone) as ended:
                    told.append(type(ended).__name__)
        return told

    assert ["works", "ZeroDivisionError", "works", "AlreadyDone"] == await asyncio.to_thread(work)


async def test_program_continues_after_the_block_when_leadership_is_lost(mk, key):
    tokens = []
    for _ in range(2):
        async with mk.lock(key, ttl=0.6).lead() as me:
            tokens.append(me.token)
            assert not await me.sleep_or_lost(0)
            await mk.ask("lock.force_release", {"key": key})
            await asyncio.sleep(30)

    assert len(set(tokens)) == 2


async def test_leadership_lost_at_the_end_of_the_block_sets_lost(mk, key):
    """No error is raised, just as when the block is cancelled."""
    async with mk.lock(key).lead() as me:
        await mk.ask("lock.force_release", {"key": key})

    assert me.lost


async def test_many_locks_are_renewed_together(node, key):
    async with mufakat.connect(node) as client:
        held = await asyncio.gather(*(client.lock(f"{key}-{n}", ttl=1.5).acquire() for n in range(200)))
        due = {each._next.when() for each in held}

        assert len(due) <= 12
        await asyncio.gather(*(each.release() for each in held))
