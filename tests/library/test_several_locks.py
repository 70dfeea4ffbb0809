"""Tests `Client.locks`: several locks that are acquired, renewed and lost together."""

from __future__ import annotations

import asyncio
import re

import pytest

import mufakat.sync
from tests.library.conftest import is_free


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


async def test_losing_one_lock_cancels_the_block_and_releases_the_others(mk, other, key):
    with pytest.raises(mufakat.LockLost):
        async with mk.locks(f"{key}-a", f"{key}-b", ttl=0.6):
            await other.ask("lock.force_release", {"key": f"{key}-b"})
            await asyncio.sleep(30)

    assert await is_free(other, f"{key}-a")


async def test_all_locks_are_renewed(mk, other, key):
    async with mk.locks(f"{key}-a", f"{key}-b", ttl=0.6) as held:
        assert not await held.sleep_or_lost(1)
        assert not await is_free(other, f"{key}-a")
        assert not await is_free(other, f"{key}-b")


async def test_requesting_an_already_held_lock_raises_deadlock_immediately(mk, key):
    async with mk.lock(f"{key}-b"):
        with pytest.raises(mufakat.Deadlock, match="You already hold"):
            await mk.locks(f"{key}-a", f"{key}-b").acquire()
    async with mk.locks(f"{key}-a", f"{key}-b"):
        pass


async def test_task_keeps_its_owner_name_after_a_local_deadlock_error(mk, key):
    """With a new name, the cluster could not detect deadlocks that involve the locks already held."""
    async with mk.lock(f"{key}-b") as held:
        with pytest.raises(mufakat.Deadlock):
            await mk.locks(f"{key}-a", f"{key}-b").acquire()
        async with mk.lock(f"{key}-c") as second:
            assert second.owner == held.owner


async def test_sync_client_acquires_several_locks(node, key):
    def work() -> list[str]:
        with mufakat.sync.connect(node) as client, client.locks(f"{key}-a", f"{key}-b") as held:
            return list(held.tokens)

    assert await asyncio.to_thread(work) == [f"{key}-a", f"{key}-b"]


async def test_locks_requires_at_least_one_key(mk):
    with pytest.raises(ValueError, match="requires at least one key"):
        mk.locks()
