"""Tests `freeze`, `thaw` and `restart`, and how the other commands treat frozen and partitioned nodes."""

import json
import os
import re
import signal
import subprocess
from dataclasses import replace
from functools import partial

import pytest

from mufakat_cli.advice import CALLER_VARIABLE
from mufakat_server.services.cli.local_cluster import find_here
from mufakat_server.services.tools.launcher.backends.local import LocalBackend
from mufakat_server.services.tools.launcher.commands import restarting
from mufakat_server.services.tools.launcher.commands.configuring import set_settings
from mufakat_server.services.tools.launcher.commands.members import scale
from mufakat_server.services.tools.launcher.commands.nodes import freeze_nodes, stop_nodes, thaw_nodes
from mufakat_server.services.tools.launcher.commands.restarting import restart_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.inspection.waiting import wait_ready
from mufakat_server.services.tools.launcher.node_client import NodeClient
from tests.cluster.load import Clients
from tests.cluster.tools import (
    NODES,
    ask,
    call,
    environ_of,
    mark,
    mufakat,
    running,
    running_cluster,
    states,
    wait_until,
)

pytestmark = pytest.mark.cluster

THAW = "node3 is frozen; `mufakat thaw node3` resumes it."


def pids(context: LauncherContext) -> dict[str, int | None]:
    return {node_id: process.pid for node_id, process in context.require_backend().processes().items()}


def restarted(context: LauncherContext, before: dict[str, int | None]) -> list[str]:
    return [node_id for node_id, pid in pids(context).items() if pid != before[node_id]]


@pytest.mark.long
def test_node_that_was_frozen_by_hand_is_shown_without_a_probe(stubs, monkeypatch):
    os.kill(pids(stubs)["node3"], signal.SIGSTOP)
    wait_until(lambda: stubs.require_backend().processes()["node3"].is_frozen)
    asked, fetch = set(), NodeClient.fetch_status
    monkeypatch.setattr(NodeClient, "fetch_status", lambda client: asked.add(client.node_id) or fetch(client))
    monkeypatch.setenv("MUFAKAT_HOME", str(stubs.home.root))

    text, rows = mufakat(stubs.home, "status").output, json.loads(mufakat(stubs.home, "status", "--json").output)
    started, upped = mufakat(stubs.home, "start", "node3"), mufakat(stubs.home, "up")
    find_here()

    assert asked == {"node1", "node2"}
    assert re.search(r"node3 +lock .* frozen", text) and "node3: is frozen; `mufakat thaw node3` resumes it" in text
    assert ("frozen", pids(stubs)["node3"]) == (rows["nodes"][2]["state"], rows["nodes"][2]["pid"])
    assert (started.exit_code, "but is frozen; `mufakat thaw node3`" in started.output) == (1, True)
    assert (upped.exit_code, upped.stderr) == (1, f"Not all nodes are ready. {THAW}\n")
    assert "node3 serves" in mufakat(stubs.home, "logs", "node3").output


@pytest.mark.long
def test_freeze_and_scale_report_a_lost_majority_and_thaw_resumes_all_nodes(stubs):
    first, again, second = (mufakat(stubs.home, "freeze", node_id) for node_id in ("node3", "node3", "node2"))

    assert first.output == "node3 is frozen. `mufakat thaw node3` resumes it.\n"
    assert (again.exit_code, "already frozen" in again.output) == (0, True)
    assert "without node2, only 1 of 3 voters would be available (node3 is frozen)" in second.stderr
    scaled = mufakat(stubs.home, "scale", "4")
    assert (scaled.exit_code, THAW in scaled.stderr, running(stubs.home)) == (1, True, list(NODES))
    assert mufakat(stubs.home, "thaw", "node1").output == "node1 is not frozen (running).\n"
    assert mufakat(stubs.home, "thaw").output == "node2 was resumed.\nnode3 was resumed.\n"
    assert mufakat(stubs.home, "thaw").output == "No node is frozen.\n"
    wait_until(lambda: {"running"} == set(states(stubs).values()))


@pytest.mark.long
def test_unknown_or_stopped_node_makes_a_command_change_nothing(stubs):
    stop_nodes(stubs, ["node3"])
    before = stubs.require_backend().processes()

    codes = [mufakat(stubs.home, command, "node1", "node9").exit_code for command in ("freeze", "thaw", "restart")]
    refused = mufakat(stubs.home, "freeze", "--force", "node1", "node3")

    assert codes == [2, 2, 2]
    assert refused.stderr == "Nothing was frozen, because these nodes are not running: node3 (stopped).\n"
    assert before == stubs.require_backend().processes()


@pytest.mark.long
def test_frozen_nodes_are_stopped_gracefully_or_killed(stubs):
    freeze_nodes(stubs, NODES, is_forced=True)

    assert "node1 was stopped" in mufakat(stubs.home, "stop", "node1").output
    assert "node2 was killed" in mufakat(stubs.home, "kill", "node2").output
    assert states(stubs) == {"node1": "stopped", "node2": "dead", "node3": "frozen"}
    assert "killed" not in mufakat(stubs.home, "down").output
    assert running(stubs.home) == []


@pytest.mark.nightly
def test_stop_script_stops_a_frozen_node_gracefully(stubs):
    freeze_nodes(stubs, ["node3"])

    printed = subprocess.check_output(["sh", stubs.home.stop_script_path], text=True)

    assert ("killed" in printed, running(stubs.home)) == (False, [])


@pytest.mark.long
def test_kill_leader_names_the_frozen_node_that_prevents_an_election(stubs, monkeypatch):
    monkeypatch.setenv(CALLER_VARIABLE, "make")
    freeze_nodes(stubs, ["node3"])

    killed = mufakat(stubs.home, "kill-leader", "--force")
    freeze_nodes(stubs, ["node2"], is_forced=True)
    again = mufakat(stubs.home, "kill-leader")

    assert (killed.exit_code, again.exit_code) == (1, 1)
    assert "1 of its 3 voters is available" in killed.stderr and THAW in killed.stderr
    assert "has no leader now. node1 is dead; `make start NODE=node1` starts it." in again.stderr


@pytest.mark.long
def test_restart_applies_the_settings_and_restarts_the_leader_last(stubs, capsys):
    set_settings(stubs, ["snapshot-entries=700"])

    restart_nodes(stubs, [])

    steps = re.findall(r"\[(\d)/3\] Restarting (\w+) \((.*)\)\.\n\2 is ready", capsys.readouterr().out)
    leader = "leader of lock, queue, cache"
    assert steps == [("1", "node2", "follower"), ("2", "node3", "follower"), ("3", "node1", leader)]
    assert {environ_of(stubs, node_id)["MUFAKAT_SNAPSHOT_ENTRIES"] for node_id in NODES} == {"700"}


@pytest.mark.long
def test_restart_keeps_the_majority_unless_it_is_forced(stubs):
    freeze_nodes(stubs, ["node3"])
    before = pids(stubs)

    with pytest.raises(ClusterError, match=f"node2 was not restarted: .* no majority without it. {THAW} `--force`"):
        restart_nodes(stubs, ["node1", "node2"])
    assert restarted(stubs, before) == []

    restart_nodes(stubs, ["node2"], is_forced=True)
    assert restarted(stubs, before) == ["node2"]


@pytest.mark.long
def test_restart_stops_no_node_if_the_majority_is_too_old_for_a_rolling_upgrade(stubs):
    before = pids(stubs)
    mark(stubs, "node2", "old")
    mark(stubs, "node3", "old")

    for node_ids in ([], ["node1"]):
        with pytest.raises(ClusterError, match=r"node2, node3 is too old .* `mufakat down` and `mufakat up`"):
            restart_nodes(stubs, node_ids)
    assert restarted(stubs, before) == []

    # Together with node1, this node forms a new majority.
    restart_nodes(stubs, ["node2"])
    assert restarted(stubs, before) == ["node2"]


@pytest.mark.long
def test_restart_refuses_while_another_voter_stays_unready(stubs, monkeypatch):
    monkeypatch.setattr(restarting, "ELECTION_SECONDS_MAX", 0.2)
    mark(stubs, "node3", "unready")

    with pytest.raises(ClusterError, match=r"node1 was not restarted: `lock` .*\(node3 is not ready\)"):
        restart_nodes(stubs, ["node1"])


@pytest.mark.long
def test_restart_leaves_the_healthy_nodes_running_while_a_disk_stays_stuck(stubs, monkeypatch, capsys):
    monkeypatch.setattr(restarting, "ELECTION_SECONDS_MAX", 0.2)
    monkeypatch.setattr(restarting, "wait_ready", partial(wait_ready, stuck_seconds=0.2))
    mark(stubs, "node3", "stuck")
    before, problem = pids(stubs), "node3 is sick: stuck disk"

    with pytest.raises(ClusterError, match=rf"node1 was not restarted: .*\({problem}\)"):
        restart_nodes(stubs, ["node1"])
    with pytest.raises(ClusterError, match=f"Not ready after .*{problem}"):
        restart_nodes(replace(stubs, timeout_seconds=None), [])

    assert f"[1/3] Restarting node3 (follower; {problem})." in capsys.readouterr().out
    assert restarted(stubs, before) == ["node3"]
    assert mufakat(stubs.home, "status").stdout.count(problem) == 1


@pytest.mark.long
def test_restart_begins_with_the_absent_nodes_and_does_not_wait_without_a_majority(stubs, capsys):
    stop_nodes(stubs, ["node2"])
    freeze_nodes(stubs, ["node3"], is_forced=True)

    with pytest.raises(ClusterError, match=f"node1 started, but cannot become ready without a majority.*{THAW}"):
        restart_nodes(stubs, ["node1"])
    restart_nodes(stubs, [])

    assert "[2/3] Restarting node2 (stopped), node3 (frozen).\nnode2, node3 are ready" in capsys.readouterr().out


@pytest.mark.long
def test_restart_stops_at_the_first_node_that_does_not_come_back(stubs, capsys):
    mark(stubs, "node3", "refuse")
    before = pids(stubs)

    with pytest.raises(ClusterError, match=r"(?s)node3 exited during startup.*the stub was told to refuse"):
        restart_nodes(stubs, [])

    assert pids(stubs)["node1"] == before["node1"]
    assert "Restarted and ready: node2. `mufakat restart node1 node3` continues." in capsys.readouterr().out


@pytest.mark.long
def test_interrupted_restart_prints_the_command_that_finishes_it(stubs, monkeypatch, capsys):
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(LocalBackend, "start", interrupt)
        restart_nodes(stubs, ["node2"])

    printed = capsys.readouterr().out
    assert "may be stopped or still starting. Restarted and ready: none. `mufakat restart node2`" in printed
    restart_nodes(stubs, ["node2"])
    assert running(stubs.home) == list(NODES)


@pytest.mark.long
def test_commands_report_a_partition_and_restart_ends_it(combined):
    home = combined.surroundings.home
    try:
        assert call(combined.port("node3"), "/admin/partition", {"seconds": 3_600})[0] == 200
        described = r"is partitioned from its peers on request, for another [^;]+; `mufakat heal` ends this"
        row = rf"(?s)node3 +lock +\S+ +\d+ +partitioned.*node3: {described}"

        # On a busy host, a probe can time out before the node has reported its partition.
        wait_until(lambda: re.search(row, mufakat(home, "status").output))
        for command in (("up",), ("start", "node3"), ("restart", "node1")):
            wait_until(lambda command=command: re.search(described, mufakat(home, *command).output))
    finally:
        restart_nodes(combined.surroundings, ["node3"])

    assert call(combined.port("node3"), "/status")[1]["partition"] is None


@pytest.mark.nightly
def test_freeze_scale_and_restart_lose_no_acknowledged_write(combined):
    context = combined.surroundings

    with Clients(combined.ports(), pause_seconds=0.01) as clients:
        freeze_nodes(context, [combined.leader("queue")])
        combined.leader("queue")
        scale(context, "queue", 4)
        thaw_nodes(context, [])
        before = pids(context)
        restart_nodes(context, [])
        assert restarted(context, before) == [*NODES, "node4"]
        freeze_nodes(context, ["node4"])
        scale(context, "queue", 3)

    assert running(context.home) == list(NODES)
    assert clients.missing(combined.ports()[0]) == []


@pytest.mark.nightly
def test_restart_with_a_new_admin_token_still_keeps_the_majority(tmp_path, capsys):
    with running_cluster(tmp_path, {"MUFAKAT_AUTH_TOKENS": "admin:the-old-admin-token"}) as cluster:
        context = replace(cluster.surroundings, environ={**cluster.surroundings.environ, "MUFAKAT_AUTH_TOKENS": ""})
        headers = {"Authorization": "Bearer the-old-admin-token"}
        assert ask(cluster.port("node3"), "/admin/partition", {"seconds": 600}, headers=headers)[0] == 200
        wait_until(lambda: call(cluster.port("node3"), "/readyz")[0] == 503)
        set_settings(context, ["MUFAKAT_AUTH_TOKENS=admin:the-new-admin-token"])

        with pytest.raises(ClusterError, match=r"node1 was not restarted: .*node3.*cannot be confirmed"):
            restart_nodes(context, ["node1"])
        restart_nodes(context, [])

    assert "[1/3] Restarting node3" in capsys.readouterr().out
