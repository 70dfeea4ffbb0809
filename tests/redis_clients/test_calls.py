"""Tests the common calls of redis-py, Django's built-in Redis cache and django-redis."""

import pytest
from django.core.cache.backends.redis import RedisCache
from django_redis.cache import RedisCache as RedisCacheWithLocks
from redis import asyncio as aioredis

from tests.redis_clients.work import redis_ports
from tests.services.redis.tools import redis_cluster


@pytest.fixture
def url(combined):
    return f"redis://127.0.0.1:{redis_ports(combined)['node2']}"


async def test_values_and_locks():
    """Covers the most common calls on an in-process cluster."""
    async with redis_cluster() as cluster, aioredis.Redis(port=cluster.ports["node1"]) as client:
        assert await client.set("greeting", "halo dunia")
        assert b"halo dunia" == await client.get("greeting")

        async with client.lock("lock", timeout=5) as lock:
            assert await lock.owned()
            assert not await client.lock("lock", timeout=5).acquire(blocking=False)
        assert not await lock.locked()


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.parametrize("kind", [RedisCache, RedisCacheWithLocks])
def test_django_cache_api_works(url, kind):
    cache = kind(url, {})

    cache.set("user", {"name": "Arya"}, timeout=60)
    assert {"name": "Arya"} == cache.get("user")
    assert not cache.add("user", "other")
    assert cache.add("visits", 1)
    assert 3 == cache.incr("visits", 2)
    with pytest.raises(ValueError, match="not found"):
        cache.incr("none")
    assert cache.touch("user", 600)
    assert cache.delete("user")
    assert not cache.touch("user", 600)
    assert "fallback" == cache.get("user", "fallback")
    cache.set_many({"a": 1, "b": [2], "c": "three"}, timeout=60)
    assert {"a": 1, "b": [2]} == cache.get_many(["a", "b", "none"])
    assert "c" in cache
    cache.delete_many(["a", "b"])
    assert {"c": "three"} == cache.get_many(["a", "b", "c"])
    cache.clear()
    assert {} == cache.get_many(["visits", "c"])


@pytest.mark.cluster
@pytest.mark.nightly
def test_django_redis_extensions_work(url):
    cache = RedisCacheWithLocks(url, {})
    cache.set_many({"page:1": 1, "page:2": 2, "user:1": 3}, timeout=60)

    assert ["page:1", "page:2"] == sorted(cache.keys("page:*"))
    assert 0 < cache.ttl("user:1") <= 60
    assert 2 == cache.delete_pattern("page:*")
    with cache.lock("lock", timeout=5):
        assert not cache.lock("lock", timeout=5).acquire(blocking=False)
