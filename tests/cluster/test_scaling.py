"""Tests `mufakat scale`, which adds and removes nodes while clients write."""

import pytest
from click.testing import CliRunner

from mufakat_cli.commands import DATA
from mufakat_server.services.tools.launcher.backends.compose_files import compose_files
from mufakat_server.services.tools.launcher.backends.local import LocalBackend
from mufakat_server.services.tools.launcher.commands import members
from mufakat_server.services.tools.launcher.commands.members import NODES_MAX, Target, remove_member, scale
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES, Node
from tests.cluster.load import Clients
from tests.cluster.tools import GROUPS, mufakat, running, running_cluster, wait_until


@pytest.mark.cluster
def test_scaling_up_and_down_loses_no_acknowledged_write(shared):
    """While it is a member, the fourth node counts in quorums and may become the leader."""
    with Clients(shared.ports(), pause_seconds=0.01) as clients:
        scale(shared.surroundings, "queue", 4)
        grown = shared.surroundings.require_backend().processes()
        clients.wait_for(1)
        scale(shared.surroundings, "queue", 3)

    assert [process.state for process in grown.values()] == ["running"] * 4
    assert shared.surroundings.require_backend().topology.nodes == shared.backend.topology.nodes
    assert clients.missing(shared.ports()[0]) == []
    for count in (2, NODES_MAX + 1):
        with pytest.raises(UsageError, match=f"can have 3 to {NODES_MAX} nodes, not {count}"):
            scale(shared.surroundings, "queue", count)


@pytest.mark.nightly
@pytest.mark.cluster
def test_node_left_by_an_interrupted_scale_is_removed_and_stopped(combined, monkeypatch):
    """The node is running, but was not added yet, was already removed, or is a member of only some groups."""
    surroundings = combined.surroundings

    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    def scale_interrupted(count: int, where: object, step: str) -> None:
        with monkeypatch.context() as interrupted, pytest.raises(KeyboardInterrupt):
            interrupted.setattr(where, step, interrupt)
            scale(surroundings, "queue", count)
        assert len(running(surroundings.home)) == 4

    scale_interrupted(4, members, "_change")
    scale(surroundings, "queue", 3)
    assert len(running(surroundings.home)) == 3

    scale(surroundings, "queue", 4)
    scale_interrupted(3, LocalBackend, "dismiss")
    remove_member(surroundings, Target(), "node4")
    assert len(running(surroundings.home)) == 3

    scale(surroundings, "queue", 4)
    members._change(surroundings, Target(group="queue"), "node4", "remove")
    scale(surroundings, "queue", 3)
    assert len(running(surroundings.home)) == 3
    now = cluster_view_of(surroundings.require_backend())
    assert [len(now.members(group)) for group in GROUPS] == [3, 3, 3]


@pytest.mark.cluster
@pytest.mark.nightly
def test_commands_follow_a_replaced_node_of_another_group(tmp_path):
    """The lock node that `doctor` asks was started before the change."""
    with running_cluster(tmp_path, topology="separated") as cluster:
        home = cluster.surroundings.home

        def doctor():
            return CliRunner().invoke(DATA, ["doctor", "--node", f"127.0.0.1:{cluster.port('node1')}"]).output

        scale(cluster.surroundings, "queue", 4)
        assert mufakat(home, "member", "remove", "queue1").exit_code == 0

        listed = mufakat(home, "member", "list", "--group", "queue").output
        assert ("queue1" in listed, "queue4" in listed, "leader" in listed) == (False, True, True)
        mufakat(home, "stop", "queue1")
        wait_until(lambda: "Nothing is wrong: 9 nodes" in doctor())
        mufakat(home, "kill", "queue4")
        wait_until(lambda: doctor().startswith("- queue4 does not respond."))
        assert "queue4" in mufakat(home, "certs").output


def test_added_container_is_configured_like_the_others(tmp_path):
    """The container gets the shared compose settings, its own port and volume, and the addresses of its peers."""
    added = Node("queue4", ("queue",), 8103), Node("cache4", ("cache",), 8203)
    topology = TOPOLOGIES["separated"].with_added(added).shifted(1000)

    founding, written = compose_files(Home(tmp_path), topology, 1000)

    common, _, services = written.read_text().partition("\nservices:\n")
    assert founding.read_text().startswith(common)
    assert "&node\n" in common and "&environment\n" in common
    assert "queue1=queue1:8100,queue2=queue2:8101,queue3=queue3:8102,queue4=queue4:8103\n" in services
    assert "- queue4:/var/lib/mufakat\n" in services
    assert services.count("REDIS") == 1
    assert [line for line in services.splitlines() if "MUFAKAT_PUBLISH" in line] == [
        '      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_QUEUE4}:8103"',
        '      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_CACHE4}:8203"',
        '      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_CACHE4}:6380"',
    ]
