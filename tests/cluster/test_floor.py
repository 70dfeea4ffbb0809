"""Runs this code beside real nodes of 0.4.0, which are below the floor (raft/transport/peer_version.py)."""

import pytest
from click.testing import CliRunner

from mufakat_cli.commands import DATA
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN
from tests.cluster.servers import ADMIN, HEADERS, Servers
from tests.cluster.tools import call, wait_until
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.long]

RELEASE, OLD_VERSION = "eca1a505", 18
NODES = ("n1", "n2", "n3")
KILLS = 4
REFUSAL = f"it supports log version {OLD_VERSION}, and this node needs log version {FLOOR}"


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """The `mufakat` command of 0.4.0."""
    check_out(RELEASE, code := tmp_path_factory.mktemp("release") / "code")
    return command_of(code)


@pytest.fixture
def servers(tmp_path, old):
    """Three nodes of 0.4.0 that hold the message "first"."""
    with Servers(tmp_path, groups="queue", bootstrap="majority") as made:
        made.start(*NODES, command=old)
        made.wait_ready(*NODES)
        wait_until(lambda: versions(made) == {OLD_VERSION})
        send(made, "n1", "first")
        wait_until(lambda: len({group(made, id)["applied_index"] for id in NODES}) == 1)
        yield made


def send(servers, id, payload):
    servers.ask(id, "/queue/enq", {"queue": "q", "value": payload})


def payloads(servers, id):
    return [each["payload"]["value"] for each in servers.ask(id, "/queue/peek?queue=q")["messages"]]


def status(servers, id):
    def reply():
        try:
            return call(servers.ports[id], "/status", headers=HEADERS)[1]
        except ConnectionError:
            return None

    return wait_until(reply, timeout_seconds=60, what=f"{id} responds")


def group(servers, id):
    return status(servers, id)["groups"]["queue"]


def versions(servers, *ids):
    return {group(servers, id)["version"] for id in ids or NODES}


def wait_refuses(servers, id, *peers):
    def refused():
        return {peer for peer, why in status(servers, id)["peer_refusals"].items() if REFUSAL in why}

    wait_until(lambda: refused() == set(peers), what=f"{id} refuses {peers}")


def upgrade(servers, *ids):
    servers.kill(*ids)
    servers.start(*ids)


def test_one_new_node_leaves_the_old_majority_alone(servers, old):
    upgrade(servers, "n3")
    wait_refuses(servers, "n3", "n1", "n2")
    before, sent = group(servers, "n3"), ["first"]

    for number in range(KILLS):
        leader = wait_until(lambda: next((id for id in NODES if group(servers, id)["role_name"] == "leader"), None))
        assert leader != "n3"
        # Kill the leader, and make sure that both old nodes restart.
        killed = (leader,) if number % 2 else ("n1", "n2")
        servers.kill(*killed)
        servers.start(*killed, command=old)
        servers.wait_ready("n1", "n2")
        send(servers, leader, number)
        sent.append(number)
        assert versions(servers, "n1", "n2") == {OLD_VERSION}

    wait_refuses(servers, "n3", "n1", "n2")
    after = group(servers, "n3")
    assert payloads(servers, "n1") == payloads(servers, "n2") == sent
    assert (after["term"], after["last_index"]) == (before["term"], before["last_index"])
    assert "this node refuses n1, n2, whose release is too old" in after["not_ready_reason"]
    assert call(servers.ports["n3"], "/queue/peek?queue=q", headers=HEADERS)[0] == 503
    environ = {"MUFAKAT_NODES": ",".join(f"127.0.0.1:{servers.ports[id]}" for id in NODES), "MUFAKAT_TOKEN": ADMIN}
    for command in ("status", "doctor"):
        shown = " ".join(CliRunner(env=environ).invoke(DATA, [command]).output.split())
        print(shown)
        assert f"from n3 to n1, n3 to n2: the peer's release is too old: {REFUSAL}" in shown


@pytest.mark.nightly
def test_a_new_majority_serves_and_never_sends_the_raise_to_the_old_node(servers, old):
    upgrade(servers, "n2", "n3")
    servers.wait_ready("n2", "n3")
    send(servers, "n2", "second")
    assert versions(servers, "n2", "n3") == {FLOOR}

    # The old node also starts while a leader is already running.
    servers.kill("n1")
    servers.start("n1", command=old)
    wait_until(lambda: "its release is too old" in group(servers, "n1")["not_ready_reason"])
    wait_refuses(servers, "n2", "n1")
    send(servers, "n3", "third")
    servers.kill("n1")
    servers.start("n1", command=old)
    assert status(servers, "n1")["too_new"] == {}

    upgrade(servers, "n1")
    servers.wait_ready("n1")
    wait_until(lambda: versions(servers) == {KNOWN})
    assert payloads(servers, "n1") == ["first", "second", "third"]
    wait_refuses(servers, "n2")


@pytest.mark.nightly
def test_empty_nodes_create_no_group_while_a_refused_node_has_data(servers):
    servers.wipe("n2", "n3")

    servers.start("n2", "n3")

    for id in ("n2", "n3"):
        wait_until((servers.folder / id / "queue" / "JOINING").exists, timeout_seconds=60, what="it has evidence")
        wait_refuses(servers, id, "n1")
        assert status(servers, id)["empty"] == ["queue"]
