"""Implements `mufakat repair`, which replaces a node's damaged data with data from the other nodes.

    the group forgets the node's disk -> move its damaged files aside -> restart it -> it catches up

Only data that the node itself rejects as damaged is moved, and nothing is deleted. A majority of the group must be
healthy without this node, because such a majority has every acknowledged write. The node must still be a member, so
that a repair never undoes a removal.

Damaged payloads need none of these steps. The running node replaces them (`payload_repair.py`).
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from mufakat_cli.cluster_view import ClusterView
from mufakat_cli.reports import NodeReport
from mufakat_server.services.queue import GROUP as QUEUE_GROUP

from ..backends.backend import Backend
from ..commands.up_and_down import LauncherContext
from ..errors import ClusterError
from ..inspection.local_view import cluster_view_of
from ..inspection.waiting import (
    COPY_STUCK_SECONDS_MAX,
    find_during_election,
    wait_for_shutdown,
    wait_live,
    wait_ready,
    wait_votes,
)
from ..node_client import SLOW_PROBE_TIMEOUT_SECONDS, NodeClient
from ..printing import echo
from ..resolver import Reached, reach, remote_of, survey
from .payload_repair import repair_payloads


def repair_node(context: LauncherContext, node_id: str, address: str = "") -> None:
    """Repairs one node, and waits until it is a voter in each group again.

    An interrupted repair can be repeated. The node reports its damage until it restarts without the damaged files.
    From then on, it is a learner until it has caught up.
    """
    if remote := remote_of(context.home, context.environ, address):
        _repair_remote(remote, node_id)
        return
    context.home.require_cluster()
    with context.home.exclusive():
        backend = context.backend(context.settled(context.home.require_cluster()))
        node = backend.topology.node(node_id)
        wait_for_shutdown(backend, [node], timeout_seconds=context.timeout_seconds)
        member = cluster_view_of(backend).find(node_id)
        joining = {group for group, role in member.memberships.items() if role == "learner"} if member else set()
        if not backend.process_of(node).is_running:
            backend.start(node)
        wait_live(backend, [node], timeout_seconds=context.timeout_seconds)
        client = backend.client(node, SLOW_PROBE_TIMEOUT_SECONDS)
        report = client.fetch_status()
        if isinstance(report, str):
            raise ClusterError(f"Nothing was changed: {node_id} {report}. Repeat the command.")
        if report.too_new:
            raise ClusterError(f"Nothing was changed. {cluster_view_of(backend).too_old([node_id])}".strip())
        if report.refused:
            _replace_groups(Reached(client, report), partial(_local_helper, backend, node_id))
            backend.stop(node)
            backend.start(node)
    if groups := sorted(joining | report.refused.keys()):
        seconds, _ = wait_ready(
            backend, [node], timeout_seconds=context.timeout_seconds, stuck_seconds=COPY_STUCK_SECONDS_MAX
        )
        seconds += wait_votes(backend, node_id, groups, timeout_seconds=context.timeout_seconds)
        echo(f"{node_id} has copied its data from the other nodes and is a voter again ({seconds:.1f} s).")
    _finish_with_payloads(client, report, has_repaired=bool(groups))


def _finish_with_payloads(client: NodeClient, report: NodeReport, *, has_repaired: bool) -> None:
    restored = repair_payloads(client.ask, report.id) if QUEUE_GROUP in report.groups else 0
    if not has_repaired and not restored:
        raise ClusterError(f"Nothing is damaged on {report.id}: all of its data is usable.")


def _repair_remote(remote: Sequence[NodeClient], node_id: str) -> None:
    """Repairs a node that `mufakat up` did not start. The operator restarts it."""
    nodes = {each.report.id: each for each in survey(remote, reach(remote))}
    if node_id not in nodes:
        raise ClusterError(f"Nothing was changed: {node_id} does not respond. These do: {', '.join(nodes)}.")
    node = nodes.pop(node_id)
    if needed := node.report.too_new:
        raise ClusterError(f"Nothing was changed. The data is not damaged; install {next(iter(needed.values()))}.")
    if node.report.refused:
        _replace_groups(node, partial(_remote_helper, nodes, node_id))
    try:
        _finish_with_payloads(node.client, node.report, has_repaired=bool(node.report.refused))
    finally:
        if node.report.refused:
            echo(f"Restart {node_id}. It then copies the data from the other nodes.")


def _replace_groups(damaged: Reached, find_helper: Callable[[str], Reached]) -> None:
    """Prepares the node to restart without its damaged groups. Changes nothing unless each of them has a helper,
    and has the node as a member."""
    node_id, problems = damaged.report.id, damaged.report.refused
    for group, problem in problems.items():
        echo(f"{node_id}, group {group}: {problem}")
    helpers = {group: find_helper(group) for group in problems}
    for group, (_, report) in helpers.items():
        if node_id not in (*report.groups[group].voters, *report.groups[group].learners):
            raise ClusterError(
                f"Nothing was changed: {node_id} is no member of {group}. If it should be one, run `mufakat member "
                f"add {node_id} {_address_of(damaged, report)} --group {group}`, and repeat the repair."
            )
    for group, (client, _) in helpers.items():
        # A group rejects a known member whose data was replaced, so it must forget the old disk.
        client.ask("/admin/members", {"replace": {"id": node_id, "group": group}})
        echo(f"{node_id} was added to {group} again.")
    for group, aside in damaged.client.ask("/admin/repair", {})["put_aside"].items():
        echo(f"The damaged files of {group} are kept in {aside}.")


def _address_of(damaged: Reached, helper: NodeReport) -> str:
    known = (helper.addresses, damaged.report.initial_members, damaged.report.added_nodes)
    return next(filter(None, (each.get(damaged.report.id) for each in known)), str(damaged.client))


def _remote_helper(nodes: Mapping[str, Reached], node_id: str, group: str) -> Reached:
    view = ClusterView.of({id: each.report for id, each in nodes.items()})
    if len(ready := view.ready_voters(group, without=node_id)) < view.majority(group):
        raise ClusterError(f"Nothing was changed: a majority of `{group}` must be ready without {node_id}.")
    return nodes[ready[0].id]


def _local_helper(backend: Backend, node_id: str, group: str) -> Reached:
    """Returns a ready voter, after checking that a majority is ready without the damaged node.

    Waits if an election may be in progress.
    """
    ready, view = find_during_election(
        lambda view: view.ready_voters(group, without=node_id), backend, group, lambda view: view.majority(group)
    )
    voters, needed = view.voters(group), view.majority(group)
    if len(ready) < needed:
        named = ", ".join(member.id for member in voters)
        raise ClusterError(
            f"Only {len(ready)} of the {len(voters)} voters of {group} ({named}) are ready. The repair needs "
            f"{needed}, not counting {node_id}, so that no acknowledged write is lost. Start or repair the others "
            "first. If a majority is permanently lost, use `mufakat recover` to rebuild the group from one disk, or "
            "`mufakat restore` with a backup."
        )
    return Reached(backend.client(ready[0].node, SLOW_PROBE_TIMEOUT_SECONDS), view.reports[ready[0].id])
