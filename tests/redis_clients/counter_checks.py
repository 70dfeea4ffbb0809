"""Checks for libraries that count with their own Lua scripts, while several clients use the same key.

Each check calls `halfway` once in the middle of the work.
"""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from django.conf import settings
from django_redis.cache import RedisCache
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.cluster.tools import wait_until
from tests.languages import Program, make_program
from tests.redis_clients.work import ROUNDS, judge

#: The number of calls that the rate limit allows for each key.
LIMIT = 20
#: The number of keys that are exhausted before `halfway`, and again after it.
KEYS = 5

#: Disable retries, so that no error is hidden. An election may take longer than the default timeout of 5 s.
ONCE = {"retry": Retry(NoBackoff(), 0), "socket_timeout": 30}


def make_limiter(language: str, folder: Path) -> Program:
    return make_program(Path(__file__).parent / "limits" / language, folder)


def check_limits(program: Program, ports: Sequence[int], halfway: Callable[[], object]) -> None:
    """Checks that each key allows exactly `LIMIT` calls from concurrent clients. The Go program also tests
    redislock."""
    told = program.work([str(LIMIT), str(KEYS), *(f"127.0.0.1:{port}" for port in (*ports, *ports))], halfway)

    assert dict.fromkeys(told["allowed"], LIMIT) == told["allowed"]
    if "held" in told:
        judge(Redis(port=ports[0]), told["lines"], told["held"])


def check_django_redis(ports: Sequence[int], halfway: Callable[[], object]) -> None:
    """Checks that concurrent `incr` calls return each number exactly once."""
    if not settings.configured:
        settings.configure()
    options = {"OPTIONS": {"CONNECTION_POOL_KWARGS": ONCE}}
    caches = [RedisCache(f"redis://127.0.0.1:{port}", options) for port in (*ports, *ports)]
    is_over = threading.Event()

    def count(cache: RedisCache) -> list[int]:
        given = []
        while not is_over.is_set():
            given.append(cache.incr("visits"))
        return given

    with pytest.raises(ValueError, match="not found"):
        caches[0].incr("visits")
    caches[0].set("visits", 0, timeout=None)
    with ThreadPoolExecutor(len(caches)) as workers:
        counting = [workers.submit(count, cache) for cache in caches]
        try:
            for then in (halfway, lambda: None):
                wanted = caches[0].get("visits") + ROUNDS
                wait_until(
                    lambda wanted=wanted: caches[0].get("visits") >= wanted or any(each.done() for each in counting)
                )
                then()
        finally:
            is_over.set()

    given = sorted(number for each in counting for number in each.result())
    assert list(range(1, caches[0].get("visits") + 1)) == given
