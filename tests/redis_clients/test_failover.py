"""Tests Redis clients while the cache leader is killed. `tests/languages.py` runs the clients of other languages."""

import shutil
import subprocess
from functools import partial
from pathlib import Path

import pytest
from django_redis.cache import RedisCache as DjangoRedis
from redis import Redis
from redis.cache import CacheConfig
from redis.sentinel import Sentinel

from tests.cluster.tools import kill_process_of, wait_until
from tests.languages import make_program
from tests.redis_clients.counter_checks import check_django_redis, check_limits, make_limiter
from tests.redis_clients.work import LOCK_SECONDS, ROUNDS, judge, redis_ports, work_while_a_node_dies

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def leader(combined):
    return combined.leader("cache")


@pytest.fixture
def kill_leader(combined, leader):
    return partial(kill_process_of, combined, leader)


@pytest.fixture
def survivors(combined, leader):
    """The Redis ports of the followers."""
    return [port for node, port in redis_ports(combined).items() if node != leader]


@pytest.fixture
def sentinels(combined):
    return [("127.0.0.1", port) for port in redis_ports(combined).values()]


# Clients of the leader, which find another node through Sentinel


def test_clients_fail_over_with_sentinel(leader, sentinels, kill_leader):
    work_while_a_node_dies([Sentinel(sentinels).master_for(leader) for _ in range(3)], kill_leader)


@pytest.mark.nightly
def test_django_redis_fails_over_with_sentinel(leader, sentinels, kill_leader):
    options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": sentinels,
    }
    caches = [DjangoRedis(f"redis://{leader}", {"OPTIONS": dict(options)}) for _ in range(3)]

    work_while_a_node_dies(caches, kill_leader)


@pytest.mark.nightly
@pytest.mark.parametrize("language", ["node", "go", "java"])
def test_clients_of_other_languages_fail_over_with_sentinel(
    language, tmp_path, leader, sentinels, survivors, kill_leader
):
    """A program gets the master name, the number of writes, the lock timeout in ms and the Sentinel addresses. It
    prints the acknowledged writes and the intervals in which it held the lock."""
    program = make_program(Path(__file__).parent / language, tmp_path / "program")
    given = [leader, str(ROUNDS), str(LOCK_SECONDS * 1000), *(f"{host}:{port}" for host, port in sentinels)]

    told = program.work(given, kill_leader)

    judge(Redis(port=survivors[0]), told["lines"], told["held"])


# Clients of followers, which keep their connection


@pytest.mark.nightly
def test_clients_of_followers_survive_a_leader_failure(survivors, kill_leader):
    work_while_a_node_dies([Redis.from_url(f"redis://127.0.0.1:{port}") for port in survivors * 2], kill_leader)


@pytest.mark.nightly
@pytest.mark.parametrize("language", ["node", "go", "java"])
def test_rate_limiters_allow_exactly_the_limit(language, tmp_path, survivors, kill_leader):
    """Covers redis_rate, rate-limit-redis, rate-limiter-flexible, Bucket4j, and the mutual exclusion of redislock."""
    check_limits(make_limiter(language, tmp_path / "program"), survivors, kill_leader)


@pytest.mark.nightly
def test_django_redis_incr_returns_each_number_once(survivors, kill_leader):
    check_django_redis(survivors, kill_leader)


@pytest.mark.nightly
def test_client_side_cache_is_invalidated_by_writes(survivors, kill_leader):
    reader, writer = Redis(port=survivors[0], protocol=3, cache_config=CacheConfig()), Redis(port=survivors[1])

    for number in range(3):
        writer.set("line", number)
        wait_until(lambda number=number: int(reader.get("line")) == number)
        assert 1 == reader.get_cache().size
        if number == 1:
            kill_leader()


@pytest.mark.nightly
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="redis-cli is not installed")
def test_redis_cli_keeps_working_after_a_leader_failure(survivors, kill_leader):
    def cli(*words: str, lines: str = "") -> list[str]:
        command = ["redis-cli", "-p", str(survivors[0]), *words]
        return subprocess.check_output(command, input=lines, text=True, timeout=30).splitlines()

    assert ["OK"] == cli("SET", "greeting", "halo dunia")
    assert ["OK", "QUEUED", "QUEUED", "1", "OK"] == cli(lines="MULTI\nINCR visits\nSET page:1 home\nEXEC\n")
    kill_leader()
    assert ["2"] == cli("INCR", "visits")
    assert ["halo dunia"] == cli("-3", "GET", "greeting")
    assert ["page:1"] == cli("--scan", "--pattern", "page:*")
    assert "The JSON module is not supported" in " ".join(cli("JSON.GET", "seen"))
