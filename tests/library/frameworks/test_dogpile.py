"""Tests the dogpile.cache backend. One caller computes a value, even if processes die or the cluster is down."""

import asyncio
import atexit
import os
import pickle
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from math import inf
from threading import Barrier, Thread
from time import monotonic

import pytest
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE
from dogpile.cache.region import CacheRegion

import mufakat.sync
import mufakat.testing
from mufakat._adapters.shared import as_bytes
from tests.cluster.tools import wait_until
from tests.library.adapters import Process, program, run
from tests.library.scripted import NO_LEADER, scripted

pytestmark = pytest.mark.long

#: The documented limit is one second. The rest is a margin for busy hosts.
SOON_SECONDS = 3.0

#: Records the computing process, and finishes the computation when the test creates the file `go`.
COMPUTE = """
import os, time
from pathlib import Path

@region.cache_on_arguments()
def compute(name):
    Path(f"{os.getpid()}.began").touch()
    while not Path("go").exists():
        time.sleep(0.02)
    return os.getpid()

Path(f"{os.getpid()}.value").write_text(str(compute("value")))
"""

_open_regions: list[CacheRegion] = []


def region(node: str, **arguments: float) -> CacheRegion:
    _open_regions.append(make_region().configure("mufakat", arguments={"addresses": node, **arguments}))
    return _open_regions[-1]


def close_regions() -> None:
    while _open_regions:
        close = _open_regions.pop().backend._close
        atexit.unregister(close)
        close()


@pytest.fixture(autouse=True)
def _closes_regions() -> Iterator[None]:
    """An open region would keep probing an unavailable cluster during all later tests."""
    yield
    close_regions()


@pytest.mark.cluster
@pytest.mark.nightly
def test_dogpile_example_in_the_docs_loads_once(node, tmp_path):
    (tmp_path / "users.py").write_text(program("dogpile", node))

    told = run(tmp_path, "users.py")

    assert "loading\n{'name': 'user 7'} {'name': 'user 7'}\n" == told
    assert "{'name': 'user 7'} {'name': 'user 7'}\n" == run(tmp_path, "users.py")


@pytest.mark.cluster
@pytest.mark.nightly
def test_another_process_computes_the_value_if_the_first_is_killed(node, tmp_path):
    def said(what: str) -> set[str]:
        return {file.stem for file in tmp_path.glob(f"*.{what}")}

    text = program("dogpile", node, **{'"ttl": 3600': '"lock_ttl": 2'}).partition("if __name__")[0]
    (tmp_path / "work.py").write_text(text + COMPUTE)
    with Process(tmp_path, "python", "work.py") as first:
        (killed,) = wait_until(lambda: said("began"))
        with Process(tmp_path, "python", "work.py"), Process(tmp_path, "python", "work.py"):
            first.kill()
            (other,) = wait_until(lambda: said("began") - {killed})
            (tmp_path / "go").touch()
            wait_until(lambda: len(said("value")) == 2)

    assert {killed, other} == said("began")
    assert {other} == {file.read_text() for file in tmp_path.glob("*.value")}


def test_multi_key_set_get_and_delete(node):
    """dogpile.cache pickles its values, so they need not be valid JSON."""
    cached = region(node)
    long, value = "ключ " * 100, {"x": b"\xff", "limit": inf}
    cached.set_multi({"a": 1, "b": value, long: None})

    assert [1, value, None, NO_VALUE] == cached.get_multi(["a", "b", long, "c"])

    cached.delete_multi(["a", long])
    assert [NO_VALUE, value, NO_VALUE] == cached.get_multi(["a", "b", long])


def test_value_expires_after_its_ttl(node):
    cached = region(node, ttl=0.5)
    cached.set("short", 1)

    assert 1 == cached.get("short")
    wait_until(lambda: cached.get("short") is NO_VALUE)


def test_forked_child_can_use_the_region_of_its_parent(node):
    cached = region(node)
    cached.set("forked", 7)

    child = os.fork()
    if not child:
        try:
            os._exit(cached.get("forked"))
        finally:
            os._exit(1)

    assert 7 == os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


# Outages, and values that must not be stored


@pytest.fixture(scope="module")
def freezable() -> Iterator[mufakat.testing.Cluster]:
    """One shared node. A test that freezes it must thaw it again."""
    with mufakat.testing.cluster(1) as running:
        yield running


@pytest.mark.cluster
def test_region_computes_values_while_the_cluster_is_unavailable(freezable, caplog):
    """Regression: each call raised after 10 s, and a mutex waited for an hour."""
    cached = region(freezable.addresses[0])
    computed = []

    @cached.cache_on_arguments(namespace="away")
    def load(number: int) -> int:
        computed.append(number)
        return number

    assert [0, 0] == [load(0), load(0)]
    freezable.freeze("node1")
    try:
        begun_s = monotonic()
        assert 1 == load(1)
        assert monotonic() - begun_s < SOON_SECONDS
        assert [*range(100)] == [load(number) for number in range(100)]
        assert not cached.key_is_locked("a")
        assert monotonic() - begun_s < SOON_SECONDS, "later calls do not wait"
    finally:
        freezable.thaw("node1")

    wait_until(lambda: "The cache is available again" in caplog.text)
    assert [0, 1, *range(100)] == computed
    assert [0, 7, 7] == [load(0), load(7), load(7)]
    assert [7] == computed[102:], "values computed during the outage were not stored"


@pytest.mark.cluster
@pytest.mark.nightly
def test_mutex_waiter_continues_if_the_cluster_freezes(freezable):
    theirs, mine = region(freezable.addresses[0]), region(freezable.addresses[0])
    mutex = theirs.backend.get_mutex("waited")
    assert mutex.acquire()
    found = []
    waiting = Thread(target=lambda: found.append(mine.get_or_create("waited", lambda: 7)))
    waiting.start()
    wait_until(lambda: waiting_for(freezable.addresses[0], "waited"))

    freezable.freeze("node1")
    try:
        waiting.join(SOON_SECONDS)
        assert [7] == found
        begun_s = monotonic()
        mutex.release()
        assert monotonic() - begun_s < SOON_SECONDS
    finally:
        freezable.thaw("node1")


def waiting_for(node: str, key: str) -> int:
    with mufakat.sync.connect(node) as client:
        return int(client.ask("lock.status", {"key": f"dogpile:{key}"}, changes=False)["queue_length"])


def test_only_one_of_many_threads_computes_a_value(node):
    cached = region(node)
    computed = []

    def load() -> int:
        wait_until(lambda: waiting_for(node, "shared") == 4)
        computed.append(7)
        return 7

    with ThreadPoolExecutor(5) as pool:
        found = [pool.submit(cached.get_or_create, "shared", load) for _ in range(5)]
        assert [7] * 5 == [each.result() for each in found]

    assert [7] == computed


def test_explicit_set_and_delete_raise_if_the_cluster_is_unavailable(nowhere):
    """Otherwise other processes would silently keep using the old value."""
    cached = region(nowhere, timeout=0.2)

    for change in (lambda: cached.set("a", 1), lambda: cached.delete("a"), lambda: cached.delete_multi(["a"])):
        with pytest.raises(mufakat.Unavailable):
            change()
    assert cached.get("a") is NO_VALUE


def test_computed_value_does_not_overwrite_a_concurrent_set_or_delete(node):
    """Regression: the stale value was stored and stayed in the cache."""
    theirs, mine = region(node), region(node)

    assert 1 == mine.get_or_create("written", lambda: theirs.set("written", 2) or 1)
    assert 2 == theirs.get("written")

    assert 1 == mine.get_or_create("written", lambda: theirs.delete("written") or 1, expiration_time=0)
    assert theirs.get("written") is NO_VALUE

    assert 1 == mine.get_or_create("removed", lambda: theirs.delete("removed") or 1)
    assert theirs.get("removed") is NO_VALUE


def test_callers_do_not_wait_for_a_value_that_cannot_be_stored(node):
    """Regression: the callers computed the value one after the other."""
    cached = region(node)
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
        cache_mget={"values": {}},
        cache_get={"hit": False},
        cache_put={"version": 1},
        lock_status=NO_LEADER,
    ) as (_, node):
        cached = region(node.address)

        async with asyncio.timeout(SOON_SECONDS):
            assert 7 == await asyncio.to_thread(cached.get_or_create, "a", lambda: 7)

        assert as_bytes(node.of("cache.put")[-1].body["val"]).endswith(pickle.dumps(7))
        # Otherwise the scripted node would wait for the open connection when it stops.
        await asyncio.to_thread(close_regions)


def test_expired_value_is_refreshed_once_in_the_background(node, key):
    refreshes = []
    background = region(node)
    background.async_creation_runner = lambda cache, name, creator, mutex: refreshes.append(mutex)
    background.set(key, "old")

    assert {background.get_or_create(key, lambda: "new", expiration_time=0) for _ in range(20)} == {"old"}
    (mutex,) = refreshes
    with ThreadPoolExecutor(1) as thread:
        thread.submit(mutex.release).result()
    assert not mutex.locked()


def test_threads_that_nest_two_keys_in_opposite_order_both_finish(node, key):
    shared, both_compute = region(node), Barrier(2)

    def load(outer, inner):
        def create():
            both_compute.wait(30)
            return shared.get_or_create(key + inner, lambda: 7)

        return shared.get_or_create(key + outer, create)

    with ThreadPoolExecutor(2) as threads:
        assert [*threads.map(load, "ab", "ba")] == [7, 7]
