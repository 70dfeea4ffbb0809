"""Tests Django's built-in Redis cache and django-redis, configured as in their docs."""

from contextlib import contextmanager

import pytest
from django.conf import settings
from django.core.cache.backends.redis import RedisCache
from django_redis.cache import RedisCache as RedisCacheWithLocks
from redis.exceptions import RedisError

from tests.cluster.tools import wait_until
from tests.redis_clients.work import redis_ports, work_while_a_node_dies

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(autouse=True, scope="module")
def django():
    """Configures Django with its default settings, which the cache backends read."""
    if not settings.configured:
        settings.configure()


class LockedByAdd(RedisCache):
    """Django's cache has no lock, so this class builds one from `add`, as applications do."""

    @contextmanager
    def lock(self, name, timeout):
        wait_until(lambda: self.add(name, "held", timeout))
        yield
        self.delete(name)


def url(port):
    return f"redis://127.0.0.1:{port}"


@pytest.mark.parametrize("kind", [RedisCache, RedisCacheWithLocks])
def test_django_cache_api_works(combined, kind):
    cache = kind(url(redis_ports(combined)["node2"]), {})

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


def test_django_redis_extensions_work(combined):
    cache = RedisCacheWithLocks(url(redis_ports(combined)["node2"]), {})
    cache.set_many({"page:1": 1, "page:2": 2, "user:1": 3}, timeout=60)

    assert ["page:1", "page:2"] == sorted(cache.keys("page:*"))
    assert 0 < cache.ttl("user:1") <= 60
    assert 2 == cache.delete_pattern("page:*")
    with cache.lock("lock", timeout=5):
        assert not cache.lock("lock", timeout=5).acquire(blocking=False)


def test_django_cache_on_a_follower_survives_a_leader_failure(combined):
    victim = combined.leader("cache")
    ports = [port for node, port in redis_ports(combined).items() if node != victim]

    work_while_a_node_dies(combined, victim, [LockedByAdd(url(port), {}) for port in ports], RedisError)


def test_django_redis_fails_over_with_sentinel(combined):
    victim = combined.leader("cache")
    options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": [("127.0.0.1", port) for port in redis_ports(combined).values()],
    }
    caches = [
        RedisCacheWithLocks(url(0).replace("127.0.0.1:0", victim), {"OPTIONS": dict(options)})
        for _ in range(3)
    ]

    work_while_a_node_dies(combined, victim, caches, RedisError)
