"""Tests common redis-py setups on a cluster whose leader is killed."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from redis import Redis
from redis import asyncio as aioredis
from redis.cache import CacheConfig
from redis.exceptions import RedisError
from redis.sentinel import Sentinel

from tests.cluster.tools import kill_process_of, wait_until
from tests.redis_clients.work import redis_ports, work_while_a_node_dies
from tests.services.redis.tools import redis_cluster

WORKERS = 3


class BlockingClient:
    """A blocking wrapper for the asyncio client. Only one thread may use it."""

    def __init__(self, client: aioredis.Redis) -> None:
        self._client = client
        self._runner = asyncio.Runner()

    def set(self, key: str, value: Any) -> Any:
        return self._run(self._client.set(key, value))

    def get(self, key: str) -> Any:
        return self._run(self._client.get(key))

    @contextmanager
    def lock(self, name: str, timeout: float) -> Iterator[None]:
        lock = self._client.lock(name, timeout)
        self._run(lock.acquire())
        try:
            yield
        finally:
            self._run(lock.release())

    def _run(self, call: Any) -> Any:
        async def wait() -> Any:
            return await call

        return self._runner.run(wait())


async def test_values_and_locks():
    """Covers the most common calls on an in-process cluster."""
    async with redis_cluster() as cluster, aioredis.Redis(port=cluster.ports["node1"]) as client:
        assert await client.set("greeting", "halo dunia")
        assert b"halo dunia" == await client.get("greeting")

        async with client.lock("lock", timeout=5) as lock:
            assert await lock.owned()
            assert not await client.lock("lock", timeout=5).acquire(blocking=False)
        assert not await lock.locked()


@pytest.fixture
def sentinels(combined):
    return [("127.0.0.1", port) for port in redis_ports(combined).values()]


@pytest.mark.cluster
@pytest.mark.long
def test_clients_of_followers_survive_a_leader_failure(combined):
    """Most clients connect to a single node. They keep working across an election."""
    victim = combined.leader("cache")
    ports = [port for node, port in redis_ports(combined).items() if node != victim]

    work_while_a_node_dies(combined, victim, [Redis(port=port) for port in (*ports, *ports)], RedisError)


@pytest.mark.cluster
@pytest.mark.long
def test_clients_fail_over_with_sentinel(combined, sentinels):
    """The clients are connected to the node that is killed."""
    victim = combined.leader("cache")
    clients = [Sentinel(sentinels).master_for(victim) for _ in range(WORKERS)]

    work_while_a_node_dies(combined, victim, clients, RedisError)


@pytest.mark.cluster
@pytest.mark.long
def test_asyncio_clients_fail_over_with_sentinel(combined, sentinels):
    victim = combined.leader("cache")
    clients = [BlockingClient(aioredis.Sentinel(sentinels).master_for(victim)) for _ in range(WORKERS)]

    work_while_a_node_dies(combined, victim, clients, RedisError)


@pytest.mark.cluster
@pytest.mark.long
def test_client_side_cache_is_invalidated_by_writes(combined):
    """Invalidation must also work after the leader was killed."""
    victim = combined.leader("cache")
    port, other = (port for node, port in redis_ports(combined).items() if node != victim)
    reader, writer = Redis(port=port, protocol=3, cache_config=CacheConfig()), Redis(port=other)
    kept = reader.get_cache()

    for number in range(3):
        writer.set("line", number)
        wait_until(lambda number=number: int(reader.get("line")) == number)
        assert 1 == kept.size
        if number == 1:
            kill_process_of(combined, victim)
