"""Tests dogpile.cache while the cluster is unavailable, and which computed values it may store."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier, Thread
from time import monotonic

import pytest
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE
from dogpile.cache.region import CacheRegion

import mufakat.sync
import mufakat.testing
from mufakat._adapters import as_bytes
from tests.cluster.tools import wait_until
from tests.library.scripted import NO_LEADER, scripted

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: The documented limit is one second. The rest is a margin for busy hosts.
SOON_SECONDS = 3.0


@pytest.fixture(scope="module")
def nodes() -> Iterator[mufakat.testing.Cluster]:
    """One shared node. A test that freezes it must thaw it again."""
    with mufakat.testing.cluster(1) as running:
        yield running


def region(nodes: mufakat.testing.Cluster) -> CacheRegion:
    return make_region().configure("mufakat", arguments={"addresses": nodes.addresses})


def test_region_computes_values_while_the_cluster_is_unavailable(nodes, caplog):
    """Regression: each call raised after 10 s, and a mutex waited for an hour."""
    cached = region(nodes)
    computed = []

    @cached.cache_on_arguments(namespace="away")
    def load(number: int) -> int:
        computed.append(number)
        return number

    assert [0, 0] == [load(0), load(0)]
    nodes.freeze("node1")
    try:
        begun_s = monotonic()
        assert 1 == load(1)
        assert monotonic() - begun_s < SOON_SECONDS
        assert [*range(100)] == [load(number) for number in range(100)]
        assert not cached.key_is_locked("a")
        assert monotonic() - begun_s < SOON_SECONDS, "later calls do not wait"
    finally:
        nodes.thaw("node1")

    wait_until(lambda: "The cache is available again" in caplog.text)
    assert [0, 1, *range(100)] == computed
    assert [0, 7, 7] == [load(0), load(7), load(7)]
    assert [7] == computed[102:], "values computed during the outage were not stored"


def test_mutex_waiter_continues_if_the_cluster_freezes(nodes):
    theirs, mine = region(nodes), region(nodes)
    mutex = theirs.backend.get_mutex("waited")
    assert mutex.acquire()
    found = []
    waiting = Thread(target=lambda: found.append(mine.get_or_create("waited", lambda: 7)))
    waiting.start()
    wait_until(lambda: _waiting(nodes, "waited"))

    nodes.freeze("node1")
    try:
        waiting.join(SOON_SECONDS)
        assert [7] == found
        begun_s = monotonic()
        mutex.release()
        assert monotonic() - begun_s < SOON_SECONDS
    finally:
        nodes.thaw("node1")


def _waiting(nodes: mufakat.testing.Cluster, key: str) -> int:
    with mufakat.sync.connect(nodes.addresses) as client:
        return int(client.ask("lock.status", {"key": f"dogpile:{key}"}, changes=False)["queue_length"])


def test_only_one_of_many_threads_computes_a_value(nodes):
    cached = region(nodes)
    computed = []

    def load() -> int:
        wait_until(lambda: _waiting(nodes, "shared") == 4)
        computed.append(7)
        return 7

    with ThreadPoolExecutor(5) as pool:
        found = [pool.submit(cached.get_or_create, "shared", load) for _ in range(5)]
        assert [7] * 5 == [each.result() for each in found]

    assert [7] == computed


def test_explicit_set_and_delete_raise_if_the_cluster_is_unavailable():
    """Otherwise other processes would silently keep using the old value."""
    cached = make_region().configure("mufakat", arguments={"addresses": "http://127.0.0.1:1", "timeout": 0.2})

    for change in (lambda: cached.set("a", 1), lambda: cached.delete("a"), lambda: cached.delete_multi(["a"])):
        with pytest.raises(mufakat.Unavailable):
            change()
    assert cached.get("a") is NO_VALUE


def test_computed_value_does_not_overwrite_a_concurrent_set_or_delete(nodes):
    """Regression: the stale value was stored and stayed in the cache."""
    theirs, mine = region(nodes), region(nodes)

    def load_while(change: object) -> int:
        assert callable(change)
        change()
        return 1

    assert 1 == mine.get_or_create("written", lambda: load_while(lambda: theirs.set("written", 2)))
    assert 2 == theirs.get("written")

    assert 1 == mine.get_or_create(
        "written", lambda: load_while(lambda: theirs.delete("written")), expiration_time=0
    )
    assert theirs.get("written") is NO_VALUE

    assert 1 == mine.get_or_create("removed", lambda: load_while(lambda: theirs.delete("removed")))
    assert theirs.get("removed") is NO_VALUE


def test_older_library_treats_the_placeholder_as_a_miss(nodes):
    """Regression: older clients got a `TypeError` until the value was stored, or for a day if it never was."""
    # This region acts like the older library, which passes the stored bytes to dogpile.cache unchanged.
    earlier = make_region().configure("dogpile.cache.memory_pickle")

    def load() -> int:
        with mufakat.sync.connect(nodes.addresses) as client:
            earlier.backend.set_serialized("begun", as_bytes(client.cache(prefix="dogpile:").get("begun")))
        return 7

    assert 7 == region(nodes).get_or_create("begun", load)

    assert earlier.get("begun") is NO_VALUE
    assert 8 == earlier.get_or_create("begun", lambda: 8)


def test_callers_do_not_wait_for_a_value_that_cannot_be_stored(nodes):
    """Regression: the callers computed the value one after the other."""
    cached = region(nodes)
    together = Barrier(3)

    def load() -> bytes:
        together.wait(SOON_SECONDS)
        return b"x" * 900_000

    assert b"x" * 900_000 == cached.get_or_create("refused", lambda: b"x" * 900_000)
    with ThreadPoolExecutor(3) as pool:
        found = [pool.submit(cached.get_or_create, "refused", load) for _ in range(3)]
        assert {b"x" * 900_000} == {each.result() for each in found}


async def test_value_is_stored_if_only_the_lock_service_is_unavailable():
    """The lock service may run on separate nodes."""
    async with scripted(
        cache_mget=lambda asked: {"items": [{"key": key, "hit": False} for key in asked.body["keys"]]},
        cache_get={"hit": False},
        cache_put={"version": 1},
        lock_status=NO_LEADER,
    ) as (_, node):
        cached = make_region().configure("mufakat", arguments={"addresses": node.address})

        async with asyncio.timeout(SOON_SECONDS):
            assert 7 == await asyncio.to_thread(cached.get_or_create, "a", lambda: 7)

        assert as_bytes(node.of("cache.put")[-1].body["val"]).endswith(pickle.dumps(7))
