"""Tests how real nodes upgrade and protect data that has no group identity (raft/admission/DESIGN.md).

0.2.0 gives a group its identity only when all members are connected. A group of two out of three nodes has none.
"""

import pytest

from bench.node import is_ready
from mufakat_server.raft.storage.reading import read_directory
from tests.cluster.servers import Servers
from tests.cluster.tools import wait_until
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.long]

RELEASE = "8ea5b5b5"
NODES = ("n1", "n2", "n3")


@pytest.fixture
def servers(tmp_path):
    with Servers(tmp_path, groups="queue", join_as="", bootstrap="majority") as made:
        yield made


@pytest.fixture
def without_identity(servers, tmp_path):
    """n1 and n2 run 0.2.0 and hold the message "first". n3 has never run."""
    check_out(RELEASE, code := tmp_path / "release")
    servers.start("n1", "n2", command=command_of(code))
    servers.wait_ready("n1", "n2")
    wait_bound(servers, "n1", "n2")
    send(servers, "n1", "first")
    assert group_ids(servers, "n1", "n2") == {None}


def send(servers, id, payload):
    servers.ask(id, "/queue/enq", {"queue": "q", "value": payload})


def payloads(servers, id):
    return [each["payload"]["value"] for each in servers.ask(id, "/queue/peek?queue=q")["messages"]]


def status(servers, id):
    return servers.ask(id, "/status")["groups"]["queue"]


def group_ids(servers, *ids):
    return {status(servers, id)["life"] for id in ids}


def wait_bound(servers, *ids):
    def bound_voters():
        members = servers.ask(ids[0], "/admin/members")["groups"]["queue"]["members"]
        return {each["id"] for each in members if each["bound"] and each["role"] == "voter"}

    wait_until(lambda: bound_voters() == set(ids), what=f"the disks of {ids} are bound")


def has_survivor_met_leader(servers):
    try:
        found = status(servers, "n1")
    except ConnectionError:
        return False
    return "different group identity" in found["not_ready_reason"]


def check_one_group(servers, sent):
    """Checks that all nodes have one identity and the messages, and that they outlive their leader."""
    servers.wait_ready(*NODES)
    wait_bound(servers, *NODES)
    wait_until(lambda: None not in group_ids(servers, *NODES), what="all nodes have an identity")
    assert len(group_ids(servers, *NODES)) == 1
    assert [payloads(servers, id) for id in NODES] == [sent] * 3

    servers.kill(wait_until(lambda: status(servers, "n1")["leader"]))
    one, other = servers.nodes
    send(servers, one, "last")
    assert payloads(servers, other) == [*sent, "last"]


@pytest.mark.usefixtures("without_identity")
def test_a_group_without_an_identity_is_upgraded_and_gets_its_third_node(servers):
    servers.kill("n1", "n2")
    servers.start("n1", "n2")
    servers.wait_ready("n1", "n2")
    send(servers, "n2", "second")
    assert group_ids(servers, "n1", "n2") == {None}

    servers.start("n3")

    check_one_group(servers, ["first", "second"])


@pytest.mark.nightly
@pytest.mark.usefixtures("without_identity")
def test_a_survivor_without_an_identity_keeps_its_data_when_it_meets_a_new_group(servers):
    servers.kill("n1")
    servers.wipe("n2")
    before = read_directory(servers.folder / "n1" / "queue")
    # Only a leader of a later term could replace the survivor's entries. Each restart begins a new term.
    for _ in range(before.hard_state.term + 1):
        servers.kill(*servers.nodes)
        servers.start("n2", "n3")
        servers.wait_ready("n2", "n3")
        send(servers, "n2", "other")

    # The second start also tests what the leader sends after a broken connection.
    for _ in range(2):
        servers.start("n1")
        wait_until(lambda: has_survivor_met_leader(servers), what="the survivor has heard of the new group")
        send(servers, "n2", "other")
        assert not is_ready(servers.ports["n1"])
        servers.kill("n1")

    assert set(payloads(servers, "n3")) == {"other"}
    servers.kill("n2", "n3")
    assert read_directory(servers.folder / "n1" / "queue").entries == before.entries
    servers.run("n1", "recover", servers.folder / "n1", "--yes")
    servers.start("n1")
    servers.wait_ready("n1")
    assert payloads(servers, "n1") == ["first"]
