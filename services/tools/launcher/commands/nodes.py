"""Implements the commands for individual nodes: `start`, `stop`, `kill`, `kill-leader`, `freeze` and `thaw`."""

import os
import sys
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

import click

from mufakat_cli.output import confirm
from mufakat_cli.reports import GroupReport

from ..backends.backend import Backend, NodeProcess
from ..errors import ClusterError
from ..home import DOWN, UP, Cluster, Home
from ..inspection.local_view import LocalView, cluster_view_of
from ..inspection.waiting import find_during_election, poll, wait_for_shutdown, wait_live, wait_started
from ..printing import echo
from ..topology import Node
from .up_and_down import LauncherContext

#: Timeout for the election after `kill-leader`.
NEW_LEADER_SECONDS_MAX = 30.0

#: Interval at which `kill-leader` polls for the new leader. The printed election time is only this precise.
LEADER_POLL_SECONDS = 0.01


def start_nodes(context: LauncherContext, node_ids: Sequence[str]) -> None:
    """Starts the given nodes, unless they are running, and waits until they respond.

    If the cluster was down, it is marked as up, with only these nodes running.
    """
    home = context.home
    _known_cluster(home)
    with home.exclusive():
        backend = context.backend(context.settled(_known_cluster(home)))
        nodes = backend.topology.select(node_ids)
        hanging = wait_for_shutdown(backend, nodes, timeout_seconds=context.timeout_seconds)
        faults = _faults(backend, [node for node in nodes if node not in hanging])
        missing = []
        for node in nodes:
            process = backend.process_of(node)
            if node.id in faults:
                echo(f"{node.id} is already running{_pid(process)}, but {faults[node.id]}.")
            elif node in hanging:
                echo(
                    f"{node.id} is running{_pid(process)} but does not respond yet. It may be reading its log "
                    f"(`mufakat logs {node.id}`); if it hangs, stop it with `mufakat kill {node.id}`."
                )
            elif process.is_running:
                echo(f"{node.id} is already running{_pid(process)}.")
            else:
                missing.append(node)
        if backend.cluster.state == DOWN and missing:
            home.keep(replace(backend.cluster, state=UP))
        for node in missing:
            backend.start(node)
    wait_live(backend, missing, timeout_seconds=context.timeout_seconds)
    for node in missing:
        echo(f"{node.id} is running{_pid(backend.process_of(node))} on {backend.host}:{node.client_port}.")


def start_until_ready(context: LauncherContext, node_ids: Sequence[str]) -> None:
    """Like `start_nodes`, but also waits until the nodes are ready. Raises ClusterError if one stays unready."""
    start_nodes(context, node_ids)
    backend = context.require_backend()
    wait_started(backend, backend.topology.select(node_ids), timeout_seconds=context.timeout_seconds)


def _faults(backend: Backend, nodes: Sequence[Node]) -> dict[str, str]:
    """Describes those of the nodes that are frozen or partitioned, by id."""
    if not any(backend.process_of(node).is_running for node in nodes):
        return {}
    members = cluster_view_of(backend).nodes
    return {each.id: each.describe_absence() for each in members if each.node in nodes and each.fault}


def _known_cluster(home: Home) -> Cluster:
    """Returns the cluster, whether it is up or down. Raises NoCluster if it has never run."""
    cluster = home.cluster()
    return cluster if cluster is not None and cluster.record is not None else home.require_cluster()


def stop_nodes(context: LauncherContext, node_ids: Sequence[str], *, is_forced: bool = False) -> None:
    """Stops nodes gracefully. Each node finishes its work and transfers its leadership.

    `is_forced` skips the check that each group keeps its majority.
    """
    _end_nodes(context, node_ids, is_kill=False, is_forced=is_forced)


def kill_nodes(context: LauncherContext, node_ids: Sequence[str], *, is_forced: bool = False) -> None:
    _end_nodes(context, node_ids, is_kill=True, is_forced=is_forced)


def _end_nodes(context: LauncherContext, node_ids: Sequence[str], *, is_kill: bool, is_forced: bool) -> None:
    backend = context.require_backend()
    nodes = _find_nodes(backend, node_ids)
    # Prompt the user before taking the file lock. The lock would block `mufakat start` in another terminal.
    if not is_forced:
        _confirm_outage(cluster_view_of(backend), node_ids)
    with context.home.exclusive():
        processes = {node.id: backend.process_of(node) for node in nodes}
        # Include nodes with an unknown state, so that the backend reports the problem.
        running = [node for node in nodes if processes[node.id].state not in ("stopped", "dead")]
        late: set[str] = set()
        if is_kill:
            for node in running:
                backend.kill(node)
        elif running:
            late = backend.stop(*running)
        for node in nodes:
            if node not in running:
                echo(f"{node.id} is not running ({processes[node.id].state}).")
                continue
            ended = "did not stop in time and was killed" if node.id in late else "was stopped"
            echo(f"{node.id} {'was killed' if is_kill else ended}. {_restart_hint(backend, node)}")


def _confirm_outage(view: LocalView, node_ids: Collection[str]) -> None:
    """Warns and asks for confirmation if stopping the nodes causes an outage. Raises ClusterError on a "no".

    Without a terminal the command continues, so that scripts that stop nodes without `--force` keep working.
    """
    warnings = view.outages(node_ids)
    if not warnings:
        return
    click.echo("\n".join(f"Warning: {each}" for each in warnings), err=True)
    if not _can_ask():
        return
    # The end of input counts as "no".
    with suppress(click.Abort):
        if confirm("Continue?"):
            return
    raise ClusterError("Nothing was changed. `--force` skips the confirmation.")


def _can_ask() -> bool:
    """Returns True if a person can see a question and answer it."""
    if not (sys.stdin and sys.stdin.isatty() and sys.stderr and sys.stderr.isatty()):
        return False
    try:
        # Ask only in the foreground, because a background job is suspended when it reads from its terminal.
        return sys.platform == "win32" or os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:
        # stdin is not the controlling terminal of this process, so reading from it cannot suspend the process.
        return True


def freeze_nodes(context: LauncherContext, node_ids: Sequence[str], *, is_forced: bool = False) -> None:
    """Pauses nodes until `thaw_nodes`. `is_forced` is as in `stop_nodes`."""
    backend = context.require_backend()
    nodes = backend.topology.select(node_ids)
    if not is_forced:
        _confirm_outage(cluster_view_of(backend), node_ids)
    with context.home.exclusive():
        processes = backend.processes()
        if down := [f"{node.id} ({processes[node.id].state})" for node in nodes if not processes[node.id].is_running]:
            raise ClusterError(f"Nothing was frozen, because these nodes are not running: {', '.join(down)}.")
        for node in nodes:
            was_frozen = processes[node.id].is_frozen
            if not was_frozen:
                backend.freeze(node)
            echo(f"{node.id} is {'already ' if was_frozen else ''}frozen. `mufakat thaw {node.id}` resumes it.")


def thaw_nodes(context: LauncherContext, node_ids: Sequence[str]) -> None:
    """Resumes the given nodes, or all frozen nodes if none is given."""
    backend = context.require_backend()
    processes = backend.processes()
    frozen = [node_id for node_id, process in processes.items() if process.is_frozen]
    nodes = backend.topology.select(node_ids or frozen)
    if not nodes:
        echo("No node is frozen.")
    # Take no file lock, because a command that holds it may be waiting for these nodes.
    for node in nodes:
        if node.id in frozen:
            backend.thaw(node)
            echo(f"{node.id} was resumed.")
        else:
            echo(f"{node.id} is not frozen ({processes[node.id].state}).")


def _find_nodes(backend: Backend, node_ids: Sequence[str]) -> list[Node]:
    """Returns the nodes with these ids, without duplicates. Asks the cluster about nodes that were added later."""
    topology = backend.topology
    if not all(map(topology.find, node_ids)):
        topology = topology.with_added(tuple(member.node for member in cluster_view_of(backend).nodes))
    return topology.select(node_ids)


def _restart_hint(backend: Backend, node: Node) -> str:
    if node in backend.topology.nodes:
        return f"{node.id} stays down until `mufakat start {node.id}`."
    return f"{node.id} was not started by this command; start it as you did before."


def _pid(process: NodeProcess) -> str:
    return f" (pid {process.pid})" if process.pid else ""


def kill_leader(context: LauncherContext, group: str, *, is_forced: bool = False) -> None:
    """Kills the leader of a group, then prints the new leader and the duration of the election."""
    backend = context.require_backend()
    found, view = find_during_election(lambda view: view.leaders(group), backend, group)
    if not found:
        why = " ".join(view.absences(group)) if not view.has_majority(group) else "`mufakat status` shows why."
        raise ClusterError(f"The group {group!r} has no leader now. {why}")
    leader_id, led = max(found.items(), key=_term)
    member = view.find(leader_id)
    assert member is not None
    if not is_forced:
        _confirm_outage(view, [leader_id])
    with context.home.exclusive():
        killed_at = time.monotonic()
        backend.kill(member.node)
    echo(f"{leader_id}{_pid(member.process)} was the leader of {group} in term {led.term} and was killed.")
    _require_majority(backend, view, group, leader_id)
    new_id, leading = _newer_leader(backend, group, led.term)
    seconds = time.monotonic() - killed_at
    echo(f"{new_id} is now the leader of {group} in term {leading.term}, {seconds:.2f} s after the kill.")
    echo(_restart_hint(backend, member.node))


def _require_majority(backend: Backend, view: LocalView, group: str, killed: str) -> None:
    """Raises ClusterError if too few voters are left for an election. `view` is from before the kill."""
    voters = view.voters(group)
    if not view.has_majority(group, without=[killed]):
        absent = [each for each in voters if each.id == killed or each.absence]
        left = len(voters) - len(absent)
        hints = " ".join(
            f"{each.id} {each.describe_absence()}."
            if each.fault and each.id != killed
            else _restart_hint(backend, each.node)
            for each in absent
        )
        raise ClusterError(
            f"No new leader of {group} can be elected: {left} of its {len(voters)} voters "
            f"{'is' if left == 1 else 'are'} available, which is not a majority. {hints}"
        )


def _newer_leader(backend: Backend, group: str, old_term: int) -> tuple[str, GroupReport]:
    """Waits for a leader with a term above `old_term`, and returns its id and status."""
    for _ in poll(NEW_LEADER_SECONDS_MAX, pause_seconds=LEADER_POLL_SECONDS):
        leading = max(cluster_view_of(backend, group).leaders(group).items(), key=_term, default=None)
        if leading and leading[1].term > old_term:
            return leading
    raise ClusterError(
        f"No new leader of {group} within {NEW_LEADER_SECONDS_MAX:.0f} s. A majority of its nodes must be running; "
        "see `mufakat status`."
    )


def _term(item: tuple[str, GroupReport]) -> int:
    return item[1].term
