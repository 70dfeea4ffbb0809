"""Runs Node.js and Go libraries that use the cluster as their Redis, and kills the cache leader under them.

A program gets the number of rounds before and after the kill, a master name and Redis ports. With a name, the ports
are Sentinels. With an empty name, the program spreads its clients over the two ports. It prints the work that was
`acknowledged`, the work that was `done`, and the `errors` that the library reported.
"""

from functools import cache
from pathlib import Path

import pytest

from tests.languages import make_program
from tests.redis_clients.work import ROUNDS, redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


@pytest.fixture(scope="module")
def build(tmp_path_factory):
    """Builds each program once for both placements."""
    libraries = Path(__file__).parent / "libraries"
    return cache(lambda source: make_program(libraries / source, tmp_path_factory.mktemp("library") / "program"))


@pytest.fixture(params=[True, False], ids=["followers", "sentinel"])
def on_followers(request):
    """Clients of followers keep their connections. Sentinel clients connect to the leader, and lose them."""
    return request.param


@pytest.fixture
def run(build, combined, on_followers):
    def run(source: str) -> dict:
        program, leader = build(source), combined.leader("cache")
        ports = [str(port) for node, port in redis_ports(combined).items() if node != leader or not on_followers]
        told = program.work_while_a_node_dies(combined, leader, [str(ROUNDS), "" if on_followers else leader, *ports])
        if on_followers:
            assert [] == told["errors"]
        return told

    return run


def check_done(acknowledged: list[str], done: list[str], is_exactly_once: bool) -> None:
    """Work may run twice only if a client lost its connection, because the library then repeats commands."""
    assert set() == set(acknowledged) - set(done)
    if is_exactly_once:
        assert sorted(acknowledged) == sorted(done)


def test_bullmq_completes_every_acknowledged_job(run, on_followers):
    """The jobs are plain, delayed, prioritized or retried. `events` lists the completions that QueueEvents saw."""
    told = run("bullmq/node")

    check_done(told["acknowledged"], told["done"], on_followers)
    check_done(told["acknowledged"], told["events"], on_followers)


def test_asynq_keeps_every_acknowledged_task(run, on_followers):
    """The tasks are plain, scheduled or retried. `leased` lists those that asynq will recover later."""
    told = run("asynq/go")

    check_done(told["acknowledged"], told["done"] + told["leased"], on_followers)


def test_connect_redis_keeps_every_acknowledged_session(run):
    told = run("connect-redis/node")

    assert "user0:0" == told["before"]
    assert told["acknowledged"] == told["done"]


def test_socket_io_delivers_every_broadcast_while_it_is_subscribed(run, on_followers):
    """`before` and `after` are ranges of broadcasts that began when `fetchSockets` found both browsers.
    As with Redis, a subscriber misses messages while it reconnects."""
    told = run("socket.io/node")

    for first, last in [(told["before"][0], told["after"][1])] if on_followers else [told["before"], told["after"]]:
        assert list(range(first, last + 1)) == [number for number in told["received"] if first <= number <= last]
