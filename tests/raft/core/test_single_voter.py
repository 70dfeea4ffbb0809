"""Tests a group with a single voter: election, durable writes and adding a server (known bugs 4 and 17)."""

import pytest

from mufakat_server.raft.core.ready import ReadState
from mufakat_server.raft.core.types import Configuration
from tests.raft.core.cluster import elected
from tests.raft.core.replica import Replica

ALONE = Configuration(("a",))


@pytest.mark.parametrize("pre_vote", [True, False])
def test_single_voter_becomes_leader_once_its_vote_is_durable(pre_vote) -> None:
    """Known bug 17 (openraft 86e2ccd0, 558e1b94): the term must not rise during the disk write or afterwards."""
    node = Replica(configuration=ALONE, pre_vote=pre_vote)
    node.disk_holds = True
    node.time_out()
    for _ in range(20):
        node.pass_ms(10)
    assert not node.leads

    node.disk_holds = False
    node.sync().run_ms(10_000)

    assert (node.leads, node.term, node.core.state.elections, node.sent()) == (True, 1, 1, [])


def test_single_voter_serves_requests_and_leads_again_after_a_crash_or_full_disk() -> None:
    """Known bug 4 (etcd#14370): a write is committed only when it is durable."""
    node = Replica(configuration=ALONE).time_out()
    node.disk_holds = True
    node.propose(b"x")
    assert node.commands == []
    node.disk_holds = False
    node.sync().read(1)
    assert (node.commands, node.read_states) == ([b"x"], [ReadState(1, 2)])

    node.step_down().time_out()
    assert (node.leads, node.term) == (True, 2)
    node.restart()
    node.time_out()

    assert (node.leads, node.term, node.commands) == (True, 3, [b"x"])


def test_second_server_joins_a_single_voter() -> None:
    """The server starts as a learner. After its promotion, a commit needs both servers."""
    cluster = elected(ALONE)
    cluster.add("b", Configuration())

    cluster.at("a", Replica.configure, Configuration(("a",), ("b",)))
    cluster.run(1_000)

    node = cluster.nodes["a"]
    assert node.core.configuration == cluster.nodes["b"].core.configuration == Configuration(("a", "b"))
    cluster.at("a", Replica.propose, b"x")
    assert node.commands == []
    cluster.settle()
    assert node.commands == [b"x"]
