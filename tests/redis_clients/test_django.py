"""Tests django-redis and Django's own Redis backend. The same calls on Redis confirm the expected values."""

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from django.core.cache.backends.redis import RedisCache as BuiltIn
from django_redis.cache import RedisCache as DjangoRedis
from redis.exceptions import LockNotOwnedError

from tests.services.protocols.redis.real_redis import redis_server
from tests.services.protocols.redis.tools import redis_cluster
from tests.tiers import needs_redis

BACKENDS = pytest.mark.parametrize("backend", [BuiltIn, DjangoRedis], ids=["built-in", "django-redis"])


@pytest.fixture(params=["mufakat", pytest.param("redis", marks=[pytest.mark.nightly, needs_redis])])
async def url(request, tmp_path_factory) -> AsyncIterator[str]:
    """The address of an empty server. It may run in the test's event loop, so the blocking calls need a thread."""
    if request.param == "redis":
        folder = tmp_path_factory.mktemp("redis")
        async with redis_server(folder):
            yield f"unix://{folder}/redis"
    else:
        async with redis_cluster() as cluster:
            yield f"redis://127.0.0.1:{cluster.ports['node2']}"


def count_concurrently(cache) -> None:
    cache.set("visits", 0, 60)

    with ThreadPoolExecutor(4) as threads:
        given = [*threads.map(lambda _: [cache.incr("visits") for _ in range(50)], range(4))]

    assert 200 == cache.get("visits")
    assert [*range(1, 201)] == sorted(number for each in given for number in each)


def count(cache) -> None:
    for change in (cache.incr, cache.decr, cache.incr_version):
        with pytest.raises(ValueError, match="not found"):
            change("nobody")
    assert "nobody" not in cache
    assert cache.add("count", 10) and "count" in cache
    assert [15, 14, -6] == [cache.incr("count", 5), cache.decr("count"), cache.decr("count", 20)]
    assert [2, None, -6] == [cache.incr_version("count"), cache.get("count"), cache.get("count", version=2)]
    assert [1, -6] == [cache.decr_version("count", version=2), cache.get("count")]


def store(cache) -> None:
    assert [True, False, {"a": 1}] == [cache.add("user", {"a": 1}), cache.add("user", 2), cache.get("user")]
    assert ["first", "first"] == [cache.get_or_set("once", lambda: "first"), cache.get_or_set("once", "second")]
    cache.set("none", None)
    assert [None, "default"] == [cache.get("none", "default"), cache.get("nobody", "default")]
    cache.set_many({"a": 1, "b": [2], "c": b"\xff", "d": 1.5}, timeout=60)
    cache.delete_many(["a", "nobody"])
    assert {"b": [2], "c": b"\xff", "d": 1.5} == cache.get_many(["a", "b", "c", "d"])
    assert [True, False] == [cache.delete("b"), cache.delete("b")]
    cache.clear()
    assert {} == cache.get_many(["user", "once", "c"])


def expire(cache) -> None:
    cache.set_many({"touched": 1, "zero": 1, "kept": 1}, timeout=60)
    assert [True, True, False] == [cache.touch("kept", None), cache.touch("touched", 0), cache.touch("nobody", 60)]
    cache.set("zero", 2, timeout=0)
    cache.add("added", 1, timeout=0)
    assert {"kept": 1} == cache.get_many(["touched", "zero", "added", "kept"])


def read_and_change_ttls(cache) -> None:
    cache.set("count", 1, timeout=1_000)
    cache.incr("count")
    cache.incr_version("count")
    cache.decr_version("count", version=2)
    assert pytest.approx(1_000, abs=30) == cache.ttl("count")
    assert [True, None, 0] == [cache.persist("count"), cache.ttl("count"), cache.ttl("nobody")]
    later = datetime.now(UTC) + timedelta(seconds=4_000)
    for change, argument, seconds in [
        (cache.expire, 2_000, 2_000),
        (cache.pexpire, 3_000_000, 3_000),
        (cache.expire_at, later, 4_000),
        (cache.touch, 5_000, 5_000),
        (cache.pexpire_at, later, 4_000),
    ]:
        assert [True, False] == [change("count", argument), change("nobody", argument)]
        assert pytest.approx(seconds, abs=30) == cache.pttl("count") / 1_000


def count_beyond_64_bits(cache) -> None:
    """The library falls back to reading and writing if the script fails."""
    cache.set("large", 2**63 - 1)
    cache.set("fraction", 1.5)

    assert [2**63, 2.5] == [cache.incr("large"), cache.incr("fraction")]
    assert 3 == cache.incr("new", 3, ignore_key_check=True)


def use_patterns(cache) -> None:
    pages = {f"page:{number}": number for number in range(25)}
    cache.set_many({**pages, "user:1": 1})
    cache.set("page:1", "other version", version=2)

    assert sorted(pages) == sorted(cache.keys("page:*")) == sorted(cache.iter_keys("page:*"))
    assert 25 == cache.delete_pattern("page:*")
    assert [["user:1"], "other version"] == [cache.keys("*"), cache.get("page:1", version=2)]


def lock(cache) -> None:
    with cache.lock("report", timeout=60) as held:
        assert not cache.lock("report").acquire(blocking=False)
        assert [True, True, True] == [held.extend(60), held.reacquire(), held.owned()]
    assert not held.locked()
    assert held.acquire(blocking=False)
    cache.delete("report")
    with pytest.raises(LockNotOwnedError):
        held.release()


def use_collections(cache) -> None:
    assert [3, 2] == [cache.sadd("one", "a", "b", 3), cache.sadd("two", "b", "c")]
    assert [{"b"}, {"a", 3}] == [cache.sinter("one", "two"), cache.sdiff("one", "two")]
    assert [True, {"b", "c", 3}] == [cache.smove("one", "two", 3), set(cache.sscan_iter("two"))]
    assert [2, 4.0] == [cache.zadd("scores", {"a": 1, "b": 2}), cache.zincrby("scores", 3, "a")]
    assert [("b", 2.0), ("a", 4.0)] == cache.zrange("scores", 0, -1, withscores=True)
    assert [1, 1, ["name"]] == [cache.hset("user", "name", "Arya"), cache.hlen("user"), cache.hkeys("user")]


@BACKENDS
@pytest.mark.parametrize("check", [count_concurrently, count, store, expire])
async def test_cache_api_of_django_has_the_results_of_redis(url, backend, check):
    await asyncio.to_thread(check, backend(url, {}))


@pytest.mark.parametrize("check", [read_and_change_ttls, count_beyond_64_bits, use_patterns, lock, use_collections])
async def test_extensions_of_django_redis_have_the_results_of_redis(url, check):
    await asyncio.to_thread(check, DjangoRedis(url, {}))
