"""Tests that a closed client leaves no lock held, whenever the lock is granted.

The cluster is simulated, so a sleep only advances the virtual time.
"""

import asyncio

import pytest

import mufakat
from tests.library.queue_tools import replicated, simulated
from tests.library.scripted import scripted

#: These delays of the close cover the way of a release and of the next grant.
DELAYS_SECONDS = [number / 2_000 for number in range(30)]


async def users_of(client: mufakat.Client, key: str) -> tuple[int, int]:
    """Returns the number of holders and of waiters."""
    status = await client.ask("lock.status", {"key": key}, changes=False)
    return len(status["holders"]), status["queue_length"]


@pytest.mark.long
@simulated
async def test_a_lock_that_the_closing_client_releases_does_not_go_to_its_own_waiter(cluster, mk):
    async with mufakat.connect(cluster.addresses) as closing:
        await closing.lock("a").acquire()
        waiting = asyncio.create_task(closing.lock("a", wait=None).acquire())
        await asyncio.sleep(1)

    with pytest.raises(mufakat.Unavailable, match="closed"):
        await waiting
    assert (0, 0) == await users_of(mk, "a")


@pytest.mark.long
@pytest.mark.parametrize("keys", ["a", "ab"])
@replicated("lock")
async def test_a_grant_at_any_moment_of_the_close_is_released(cluster, mk, keys):
    outcomes = set()
    for delay_s in DELAYS_SECONDS:
        held = await mk.locks(*keys, wait=0).acquire()
        async with mufakat.connect(cluster.addresses) as closing:
            waiting = asyncio.create_task(closing.locks(*keys, wait=None).acquire())
            await asyncio.sleep(0.1)
            releasing = asyncio.create_task(held.release())
            await asyncio.sleep(delay_s)
        outcome, _ = await asyncio.gather(waiting, releasing, return_exceptions=True)

        outcomes.add(type(outcome))
        assert [(0, 0)] * len(keys) == [await users_of(mk, key) for key in keys], delay_s
    assert {mufakat.Unavailable, mufakat.Held} == outcomes


async def test_no_lock_is_requested_while_the_client_closes():
    async with scripted(lock_release=None) as (client, node):
        await client.lock("a").acquire()
        closing = asyncio.create_task(client.close())
        release = await node.wait_asked("lock.release")

        with pytest.raises(mufakat.Unavailable, match="closed"):
            await client.lock("b").acquire()
        await release.answer()
        await closing

        assert ["a"] == node.values_of("lock.acquire", "key")
