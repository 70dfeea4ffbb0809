"""Checks that the test double has the whole interface of a replica. mypy checks the same for `RaftNode`."""

from inspect import isfunction, signature

import pytest

from mufakat_server.raft.capabilities import (
    FullReplica,
    LeaderLog,
    LeaderReplica,
    LeaseReplica,
    PayloadReplica,
    ServicePeers,
)
from mufakat_server.raft.replica import RaftReplica, RequestTimeouts
from tests.services.cluster import Replica, SharedLog

REPLICAS = (RaftReplica, PayloadReplica, LeaderReplica, LeaseReplica, FullReplica)
PARTS = {**dict.fromkeys(REPLICAS, ""), LeaderLog: "leader_log", ServicePeers: "peers", RequestTimeouts: "deadlines"}


@pytest.mark.parametrize("interface", PARTS)
def test_double_implements_each_member_with_its_parameters(interface):
    replica = Replica("node1", SharedLog("lock"))
    double = getattr(replica, PARTS[interface], replica)
    members = {name: member for name, member in vars(interface).items() if not name.startswith("_")}

    assert members and members.keys() <= vars(type(double)).keys()
    assert [name for name in interface.__annotations__ if not hasattr(double, name)] == []
    for name in filter(lambda name: isfunction(members[name]), members):
        wanted = [*signature(members[name]).parameters]
        assert [*signature(getattr(type(double), name)).parameters][: len(wanted)] == wanted, name
