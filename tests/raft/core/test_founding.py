"""Tests the first entry of a group, and which disk a node id means (raft/admission/DESIGN.md)."""

import pytest

from mufakat_server.raft.admission.group_identity import founded_group_id, restored_group_id
from mufakat_server.raft.core import founding
from mufakat_server.raft.core.admission_state import AdmissionState
from mufakat_server.raft.core.errors import NotLeading
from mufakat_server.raft.core.messages import AppendEntries, RequestVoteReply
from mufakat_server.raft.core.types import Configuration, EntryKind, HardState, SnapshotMeta
from tests.raft.core.replica import (
    THREE,
    Disk,
    Replica,
    acknowledge_all,
    append,
    configuration_entry,
    entry,
    vote_request,
    win,
)

OURS, THEIRS = founded_group_id(), founded_group_id()


def first_entry(group_id):
    return configuration_entry(1, Configuration(THREE.voters, group_id=group_id))


@pytest.fixture
def leader():
    """The first leader, which has heard from the disk of b only."""
    replica = Replica()
    addresses = {id: f"{id}:1" for id in THREE.voters}
    replica.core.admission = AdmissionState(
        "a1", new_group_id=lambda: OURS, addresses=addresses, empty_disks={"b": "b1"}
    )
    win(replica)
    return replica


def test_first_leader_accepts_no_command_until_the_identity_is_committed(leader):
    with pytest.raises(NotLeading):
        leader.propose(b"x")

    acknowledge_all(leader, "b")

    assert founding.committed_group_id(leader.core) == OURS
    assert leader.propose(b"x") == 2


def test_only_the_disks_that_the_first_entry_binds_get_entries(leader):
    assert leader.core.configuration.incarnations == (("a", "a1"), ("b", "b1"))
    assert {request.to for request in leader.run_ms(200).sent(AppendEntries) if request.entries} == {"b"}


@pytest.mark.parametrize(
    ("second", "group_id"), [(EntryKind.NOOP, THEIRS), (EntryKind.COMMAND, OURS)], ids=["draft", "data"]
)
def test_leader_of_another_group_replaces_only_a_draft(second, group_id):
    """Both first entries have the same index and term."""
    node = Replica(disk=Disk(HardState(2), [first_entry(OURS), entry(2, 2, kind=second)]))
    node.core.admission.leader_group_ids["b", 3] = THEIRS

    node.receive(append("b", 3, (0, 0), [first_entry(THEIRS), entry(2, 3)]))

    assert node.disk.entries[0] == first_entry(group_id)
    assert node.log_terms == [1, 3 if group_id == THEIRS else 2]


@pytest.mark.parametrize(
    ("bound", "joining", "leads"), [("", "", True), ("", "empty", False), ("a1", "", False), ("a2", "empty", True)]
)
def test_only_voter_of_a_snapshot_elects_itself_only_with_the_same_disk(bound, joining, leads):
    members = Configuration(("a",), incarnations=(("a", bound),) if bound else (), group_id=restored_group_id(7))
    node = Replica(disk=Disk(HardState(1), snapshot=SnapshotMeta(9, 1, 0, members)))
    node.core.admission = AdmissionState("a2", joining=joining)

    assert node.time_out().leads is leads


@pytest.mark.parametrize(("last", "is_granted"), [((0, 0), False), ((1, 1), True)])
def test_node_that_must_not_create_a_group_votes_only_for_a_log(last, is_granted):
    node = Replica()
    node.core.admission.may_found = False

    node.receive(vote_request("b", 2, last))

    assert node.one_sent(RequestVoteReply).granted is is_granted
