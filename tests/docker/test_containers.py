"""Tests a cluster in containers that are built from the Dockerfile and run by the compose files."""

import json
from dataclasses import replace
from typing import Any

import pytest

from mufakat_server.services.tools.launcher.backends.docker_engine import call_docker
from mufakat_server.services.tools.launcher.commands.configuring import set_settings
from mufakat_server.services.tools.launcher.commands.members import scale
from mufakat_server.services.tools.launcher.commands.nodes import (
    freeze_nodes,
    kill_leader,
    kill_nodes,
    start_nodes,
    stop_nodes,
    thaw_nodes,
)
from mufakat_server.services.tools.launcher.commands.restarting import restart_nodes
from mufakat_server.services.tools.launcher.commands.status import state_of
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from tests.cluster.load import Clients
from tests.cluster.recorded_sessions import AFTER_NODE2_IS_BACK, COMBINED_USE, SEPARATED_USE, WHILE_NODE2_IS_AWAY
from tests.cluster.session_replay import play
from tests.cluster.tools import NODES, ask, call, states, wait_until
from tests.docker.conftest import ENVIRON, PROJECT
from tests.docker.containers import container_of

pytestmark = pytest.mark.docker

#: The maximum time from the last message of an isolated leader to the first commit of the next leader.
NEW_LEADER_SECONDS_MAX = 2.0

#: A script that requests a lock from the node in its own container, and prints the status and the response.
ACQUIRE = """
import http.client, os
connection = http.client.HTTPConnection("127.0.0.1", int(os.environ["MUFAKAT_CLIENT_PORT"]), timeout=10)
headers = {"Content-Type": "application/json"}
connection.request("POST", "/lock/acquire", '{"key": "cut off", "client_id": "ana"}', headers)
response = connection.getresponse()
print(response.status, response.read().decode())
"""


def last_election(port: int, group: str) -> dict[str, Any]:
    """Returns the latest election that the node on `port` has recorded."""
    found: dict[str, Any] = call(port, "/elections")[1]["groups"][group]["elections"][-1]
    return found


def test_recorded_requests_work_with_separated_containers(separated):
    play(SEPARATED_USE, port_offset=separated.port_offset)


def test_recorded_requests_work_with_combined_containers(combined):
    """One container is stopped and restarted in between. Its volume keeps the data."""
    play(COMBINED_USE, port_offset=combined.port_offset)
    stop_nodes(combined.surroundings, ["node2"])
    assert combined.backend.processes()["node2"].state == "stopped"
    play(WHILE_NODE2_IS_AWAY, port_offset=combined.port_offset)
    start_nodes(combined.surroundings, ["node2"])
    play(AFTER_NODE2_IS_BACK, port_offset=combined.port_offset)


def test_a_killed_container_stays_down_and_another_node_leads(combined, capsys):
    """No restart policy restarts the container. Only `start` does."""
    combined.leader("lock")

    kill_leader(combined.surroundings, "lock")

    dead = [seat.node.id for seat in cluster_view_of(combined.backend).nodes if state_of(seat) == "dead"]
    assert len(dead) == 1
    victim = dead[0]
    assert combined.leader("lock") != victim
    printed = capsys.readouterr().out
    assert f"{victim} (pid" in printed and "is now the leader of lock" in printed
    ended = combined.backend.exit_of(combined.backend.topology.node(victim))
    assert (ended.code, ended.reason) == (137, "it received SIGKILL")
    start_nodes(combined.surroundings, [victim])
    assert combined.backend.processes()[victim].is_running


def test_audit_log_of_a_container_can_be_read(combined):
    combined.leader("queue")
    node = combined.backend.topology.nodes[0]
    ask(node.client_port, "/queue/purge", {"queue": "audited"})

    (line,) = map(json.loads, combined.backend.audit_tail(node, 1))

    assert (line["operation"], line["request"]["queue"]) == ("queue.purge", "audited")


def test_containers_are_hardened(combined):
    """Checks: no root and no privilege escalation, a read-only root filesystem, client ports on localhost only,
    unpublished peer ports, a limited log, and no automatic restarts."""
    ids = call_docker("ps", "--quiet", "--filter", f"label=com.docker.compose.project={PROJECT}").split()

    found = json.loads(call_docker("inspect", *ids))

    assert len(found) == 3
    for container in found:
        assert container["Config"]["User"] == "mufakat"
        host = container["HostConfig"]
        assert host["RestartPolicy"]["Name"] == "no"
        assert (host["ReadonlyRootfs"], host["CapDrop"], host["CapAdd"]) == (True, ["ALL"], None)
        assert host["SecurityOpt"] == ["no-new-privileges:true"]
        assert host["LogConfig"]["Config"] == {"max-size": "16m", "max-file": "2"}
        published = [bindings for bindings in container["NetworkSettings"]["Ports"].values() if bindings]
        # The two ports are for HTTP and Redis clients.
        assert [[binding["HostIp"] for binding in bindings] for bindings in published] == [["127.0.0.1"]] * 2


def test_isolated_leader_serves_nothing_and_another_node_leads_soon(combined):
    """After it is reconnected, the old leader sees the new state."""
    leader = combined.leader("lock")
    port, container = combined.ports(without=leader)[0], container_of(leader)
    network = f"{PROJECT}_default"
    term = call(port, "/status")[1]["groups"]["lock"]["term"]

    call_docker("network", "disconnect", network, container)
    try:
        assert ask(port, "/lock/acquire", {"key": "cut off", "client_id": "ben"})[1]["ok"] is True
        election = last_election(port, "lock")
        told = call_docker("exec", container, "python3", "-c", ACQUIRE)
    finally:
        call_docker("network", "connect", "--alias", leader, network, container)

    committed = next(step["after_ms"] for step in election["steps"] if step["step"] == "committed")
    assert (election["previous_leader"], election["term"] > term) == (leader, True)
    assert (election["silence_ms"] + committed) / 1000 <= NEW_LEADER_SECONDS_MAX
    # 503 means not done. 504 means unknown outcome: the node accepted the request before it noticed its isolation.
    assert told.startswith(("503 ", "504 ")) and '"ok":false' in told
    wait_until(lambda: call(combined.port(leader), "/readyz")[0] == 200, timeout_seconds=20, what=f"{leader} is back")
    status, answer = ask(combined.port(leader), "/lock/acquire", {"key": "cut off", "client_id": "ana"})
    assert (status, answer["reason"]) == (200, "locked")


def test_containers_that_are_added_and_removed_lose_no_acknowledged_write(combined):
    """Each new container catches up, becomes a voter and is removed. Its volume stays until the cluster is wiped."""
    with Clients(combined.ports(), pause_seconds=0.01) as clients:
        scale(combined.surroundings, "queue", 5)
        grown = combined.surroundings.require_backend().processes()
        scale(combined.surroundings, "queue", 3)

    assert [process.state for process in grown.values()] == ["running"] * 5
    assert things_of_the_project()["container"] == 3
    assert clients.missing(combined.ports()[0]) == []


def test_stopped_container_transfers_its_leadership(combined):
    """The test uses plain `docker stop`, as the engine does when the host shuts down."""
    leader = combined.leader("queue")
    port = combined.ports(without=leader)[0]

    call_docker("stop", container_of(leader))

    assert ask(port, "/queue/enq", {"key": "a", "value": 1})[1]["ok"] is True
    # No silence was recorded, so this was a transfer and not a failover.
    assert last_election(port, "queue")["silence_ms"] is None
    assert combined.backend.processes()[leader].state == "stopped"


def test_frozen_container_can_be_thawed_stopped_and_killed(combined):
    context, backend, leader = combined.surroundings, combined.backend, combined.leader("lock")
    node = backend.topology.node(leader)

    freeze_nodes(context, [leader])
    assert states(context)[leader] == "frozen"
    assert combined.leader("lock") != leader
    assert backend.log_tail(node, 1) and "frozen" in backend.audit_tail(node, 1)[0]
    with pytest.raises(ClusterError, match=f"`mufakat thaw {leader}`"):
        up(context, UpOptions())
    thaw_nodes(context, [])
    combined.start(leader)

    for end, state in ((stop_nodes, "stopped"), (kill_nodes, "dead")):
        call_docker("pause", container_of(leader))
        end(context, [leader])
        assert states(context)[leader] == state
        combined.start(leader)


def test_restart_gives_the_containers_new_settings_and_loses_no_write(combined):
    """The shell of `restart` lacks the MUFAKAT_IMAGE of `up`. The containers must keep their image."""
    alias = "mufakat:restart-test"
    call_docker("tag", combined.surroundings.environ["MUFAKAT_IMAGE"], alias)
    context = replace(combined.surroundings, environ=ENVIRON)

    def allowed() -> list[bool]:
        return [call(port, "/status")[1]["partitions_allowed"] for port in combined.ports()]

    try:
        assert allowed() == [True] * 3
        with pytest.raises(Conflict, match=r"the cluster runs on 127\.0\.0\.1"):
            restart_nodes(replace(context, environ={**ENVIRON, "MUFAKAT_PUBLISH": "127.0.0.2"}), [])
        freeze_nodes(context, ["node2"])
        restart_nodes(replace(context, environ={**ENVIRON, "MUFAKAT_IMAGE": alias}), ["node2"])
        set_settings(context, ["allow-partitions=false"])

        with Clients(combined.ports(), pause_seconds=0.01) as clients:
            restart_nodes(context, [])

        images = call_docker("inspect", "--format", "{{.Config.Image}}", *map(container_of, NODES)).split()
        assert (allowed(), [image == alias for image in images]) == ([False] * 3, [False, True, False])
        assert clients.missing(combined.ports()[0]) == []
    finally:
        set_settings(context, ["allow-partitions="])
        call_docker("image", "rm", "--force", "--no-prune", alias)


def test_down_keeps_the_volumes_and_down_with_wipe_removes_everything(shared_combined, combined):
    """After the next `up`, the new containers have the stored data. `down` also removes a frozen container."""
    surroundings, port = combined.surroundings, combined.ports()[0]
    body = {"key": "kept", "client_id": "ana", "ttl": 600}
    assert ask(port, "/lock/acquire", body)[1]["ok"] is True

    freeze_nodes(surroundings, ["node3"])
    down(surroundings, wipe=False)
    assert things_of_the_project().keys() == {"volume"}
    assert up(surroundings, UpOptions()).mode == "docker"
    down(surroundings, wipe=False)
    # A wipe of local mode must keep the cluster id, which the volumes need.
    try:
        up(surroundings, UpOptions(mode="local"))
    finally:
        down(surroundings, wipe=True)
    up(surroundings, UpOptions(mode="docker"))
    status, answer = ask(port, "/lock/acquire", {**body, "client_id": "ben"})
    assert (status, answer["reason"]) == (200, "locked")

    down(surroundings, wipe=True)
    assert things_of_the_project() == {}
    assert surroundings.home.cluster() is None


def things_of_the_project() -> dict[str, int]:
    """Returns the number of containers, networks and volumes of the Compose project, by kind."""
    label = f"--filter=label=com.docker.compose.project={PROJECT}"
    found = {
        "container": call_docker("ps", "--all", "--quiet", label),
        "network": call_docker("network", "ls", "--quiet", label),
        "volume": call_docker("volume", "ls", "--quiet", label),
    }
    return {kind: len(text.split()) for kind, text in found.items() if text}
