"""Tests that a client renews its locks in batches. The cluster is simulated, so a sleep only advances its time."""

import asyncio
from collections import Counter

import pytest

import mufakat
from mufakat._connection.calls import Calls
from mufakat._locking.renewals import BATCH_KEYS
from tests.library.queue_tools import three_nodes

pytestmark = pytest.mark.long

TTL = 6


@pytest.fixture
def asked(monkeypatch):
    """Counts the calls of each operation."""
    counts, ask = Counter(), Calls.ask

    def counted(self, operation, *arguments, **options):
        counts[operation] += 1
        return ask(self, operation, *arguments, **options)

    monkeypatch.setattr(Calls, "ask", counted)
    return counts


def run(story):
    async def with_client(cluster):
        async with mufakat.connect(cluster.addresses) as client:
            return await story(cluster, client)

    with three_nodes("lock") as cluster:
        return cluster.run(with_client(cluster))


def acquire(client, count, ttl=TTL):
    return asyncio.gather(*(client.lock(f"{ttl}:{number}", ttl=ttl).acquire() for number in range(count)))


def test_many_locks_share_requests_and_survive_a_killed_leader(asked):
    async def story(cluster, client):
        holds = await acquire(client, BATCH_KEYS + 50)
        await asyncio.sleep(TTL / 2)
        await cluster.kill_leader("lock")
        await asyncio.sleep(TTL)
        return sum(hold.lost for hold in holds)

    assert run(story) == 0
    assert 8 <= asked["lock.renew_many"] + asked["lock.renew"] <= 16


@pytest.mark.parametrize("is_batch_accepted", [True, False], ids=["accepted", "rejected"])
def test_only_the_hold_with_a_released_key_is_lost(asked, monkeypatch, is_batch_accepted):
    """Holds with several keys share the requests, and a hold with another TTL keeps that TTL."""
    if not is_batch_accepted:
        ask = Calls.ask
        unknown = {"lock.renew_many": "lock.unknown"}
        monkeypatch.setattr(Calls, "ask", lambda self, name, *a, **k: ask(self, unknown.get(name, name), *a, **k))

    async def story(cluster, client):
        pairs = asyncio.gather(*(client.locks(f"{name}1", f"{name}2", ttl=TTL).acquire() for name in "abc"))
        holds = [*await pairs, *await acquire(client, 2), *await acquire(client, 2, ttl=2 * TTL)]
        await client.ask("lock.force_release", {"key": "b2"})
        await asyncio.sleep(3 * TTL)
        status = await client.ask("lock.status", {"key": holds[-1].key}, changes=False)
        return [hold.key for hold in holds if hold.lost], status["holders"][0]["expires_in_s"]

    lost, expires_in_s = run(story)

    assert lost == ["b1, b2"]
    assert TTL < expires_in_s <= 2 * TTL
    assert (asked["lock.renew"] < asked["lock.renew_many"]) == is_batch_accepted


def test_a_lock_that_is_released_during_a_failed_renewal_does_not_end_the_others(caplog):
    async def story(cluster, client):
        first, *others = await acquire(client, 3, ttl=30)
        for node in cluster.nodes:
            await cluster.kill(node)
        await asyncio.sleep(12)
        await first.release()
        await asyncio.sleep(8)
        for node in cluster.nodes:
            await cluster.start(node)
        await asyncio.sleep(40)
        return [hold.lost for hold in others]

    assert run(story) == [False, False]
    assert "(the first of 2 locks)" in caplog.text
