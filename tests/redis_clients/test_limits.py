"""Tests the rate limiters, locks and counters of popular libraries on followers while the leader is killed.

No call may fail. `tests/test_installed.py` runs the same checks on an installed wheel.
"""

from functools import partial

import pytest

from tests.cluster.tools import kill_process_of
from tests.redis_clients.counter_checks import check_django_redis, check_limits, make_limiter
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def survivors(combined):
    victim = combined.leader("cache")
    return [port for node, port in redis_ports(combined).items() if node != victim]


@pytest.fixture
def kill_leader(combined):
    return partial(kill_process_of, combined, combined.leader("cache"))


@pytest.mark.parametrize("language", ["node", "go", "java"])
def test_rate_limiters_allow_exactly_the_limit(language, tmp_path, survivors, kill_leader):
    """Covers redis_rate, rate-limit-redis, rate-limiter-flexible, Bucket4j, and the mutual exclusion of redislock."""
    check_limits(make_limiter(language, tmp_path / "program"), survivors, kill_leader)


def test_django_redis_incr_returns_each_number_once(survivors, kill_leader):
    check_django_redis(survivors, kill_leader)
