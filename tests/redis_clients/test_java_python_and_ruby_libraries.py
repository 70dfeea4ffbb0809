"""Tests session stores, job queues, locks and channel layers while the cache leader is killed.

A program in `libraries/` gets `ROUNDS`, a Sentinel master name, and the ports of the leader and the two followers.
Its workers and subscribers use both followers. Its producer uses the first follower if the master name is empty.

The producer sends numbers through each feature of the library. It waits for the first `ROUNDS` numbers to arrive, and
then keeps sending during the kill. The program prints the `acknowledged` numbers, and for each feature the numbers
that had arrived `before` the kill and `after` it.
"""

import shutil
from pathlib import Path

import pytest

from tests.languages import make_program
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

ROUNDS = 10
LIBRARIES = Path(__file__).parent / "libraries"
FEATURES = {
    "spring_session/java": {"sessions", "template", "created", "deleted", "expired"},
    "redisson/java": {"map", "queue", "topic0", "topic1", "locked by producer", "locked by worker"},
    "rq/python": {"runs", "results"},
    "celery/python": {"runs", "results"},
    "channels_redis/python": {f"{layer} {to}" for layer in ("core", "pubsub") for to in ("channel", "group")},
    "python_redis_lock/python": {"producer", "worker0", "worker1"},
    "sidekiq/ruby": {"immediate", "scheduled"},
}


@pytest.fixture(scope="module", params=FEATURES)
def library(request, tmp_path_factory):
    """The built program and the names of its features."""
    if request.param == "sidekiq/ruby" and not shutil.which("sidekiq"):
        pytest.skip("sidekiq is not installed")
    folder = tmp_path_factory.mktemp("library") / "program"
    producers = [LIBRARIES / "producer.py", LIBRARIES / "Producer.java"]
    return make_program(LIBRARIES / request.param, folder, producers), FEATURES[request.param]


def work(library, cluster, *, uses_sentinel: bool) -> tuple[list[int], dict[str, list[int]]]:
    """Checks that the library works before the kill. Returns the acknowledged numbers and the arrived ones."""
    program, features = library
    leader, ports = cluster.leader("cache"), redis_ports(cluster)
    given = [ROUNDS, leader if uses_sentinel else "", ports.pop(leader), *ports.values()]

    told = program.work_while_a_node_dies(cluster, leader, list(map(str, given)))

    for name in features:
        assert list(range(ROUNDS)) == sorted(told["before"][name]), name
    assert len(told["acknowledged"]) >= 3 * ROUNDS
    return told["acknowledged"], {name: sorted(told["after"][name]) for name in features}


def test_everything_from_a_producer_on_a_follower_arrives_exactly_once(library, combined):
    acknowledged, arrived = work(library, combined, uses_sentinel=False)

    assert dict.fromkeys(arrived, acknowledged) == arrived


def test_everything_that_the_killed_leader_acknowledged_arrives(library, combined):
    """Only the producer uses Sentinel. As with Redis, a worker can lose a popped job if its own node dies.

    A number can arrive twice, because libraries repeat a command whose reply was lost.
    """
    acknowledged, arrived = work(library, combined, uses_sentinel=True)

    assert {name: set() for name in arrived} == {name: set(acknowledged) - set(arrived[name]) for name in arrived}
