"""Implements `mufakat restart`, which restarts nodes so that each group keeps its majority.

Nodes that are down, frozen or partitioned are restarted first and together, because their groups already work without
them. The other nodes follow one at a time. A ready node has applied everything that was committed when it started, so
readiness is the only condition for the next step.
"""

import time
from collections.abc import Sequence

from mufakat_server.services.base.replicated.floor import FLOOR

from ..backends.backend import Backend
from ..errors import ClusterError
from ..inspection.local_view import LocalNode, LocalView, cluster_view_of
from ..inspection.waiting import ELECTION_SECONDS_MAX, poll, wait_live, wait_ready
from ..node_client import SLOW_PROBE_TIMEOUT_SECONDS
from ..printing import echo
from ..topology import Node
from .up_and_down import LauncherContext


def restart_nodes(context: LauncherContext, node_ids: Sequence[str], *, is_forced: bool = False) -> None:
    """Restarts the given nodes, or all members that the launcher manages, with the stored settings.

    Stops at the first node that does not become ready. `is_forced` skips the checks of the majorities, and
    allows certificates that others would reject.
    """
    backend = context.require_backend()
    left = backend.topology.select(node_ids) or _all_members(backend)
    done: list[Node] = []
    try:
        while left:
            done += _restart_next(context, left, len(done), is_forced=is_forced)
            left = [node for node in left if node not in done]
    except ClusterError, OSError:
        if done:
            echo(_describe_rest(done, left))
        raise
    except KeyboardInterrupt:
        echo(f"Interrupted. The current node may be stopped or still starting. {_describe_rest(done, left)}")
        raise
    echo(f"Restarted {_names(done)}.")


def _all_members(backend: Backend) -> list[Node]:
    members = [member.node for member in cluster_view_of(backend).nodes if not member.is_removed]
    if others := [node for node in members if node not in backend.topology.nodes]:
        echo(f"Note: this command skips {_names(others)}, which it did not start.")
    return [node for node in members if node not in others]


def _restart_next(context: LauncherContext, left: Sequence[Node], done_count: int, *, is_forced: bool) -> list[Node]:
    """Restarts the next of the nodes in `left`, and waits until they are ready. Returns these nodes."""
    home = context.home
    # The lock covers the check and the restart, so that no other command stops a node in between.
    with home.exclusive():
        backend = context.backend(context.settled(home.require_cluster()))
        backend.check_restart()
        members = _choose(backend, backend.topology.select(node.id for node in left), is_forced=is_forced)
        nodes = [member.node for member in members]
        roles = ", ".join(f"{member.id} ({_role(member)})" for member in members)
        echo(f"[{done_count + len(nodes)}/{done_count + len(left)}] Restarting {roles}.")
        began = time.monotonic()
        for node_id in sorted(backend.restart(*nodes)):
            echo(f"{node_id} did not stop in time and was killed.")
    wait_live(backend, nodes, timeout_seconds=context.timeout_seconds)
    view = cluster_view_of(backend)
    if groups := _without_majority(view, [member for member in view.nodes if member.node in nodes]):
        raise ClusterError(
            f"{_names(nodes)} started, but cannot become ready without a majority. {' '.join(view.absences(*groups))}"
        )
    wait_ready(backend, nodes, timeout_seconds=context.timeout_seconds)
    echo(f"{_names(nodes)} {'is' if len(nodes) == 1 else 'are'} ready ({time.monotonic() - began:.1f} s).")
    return nodes


def _choose(backend: Backend, left: Sequence[Node], *, is_forced: bool) -> list[LocalNode]:
    """Returns the nodes to restart now. Raises ClusterError if a group would lose its majority, or if a restarted
    node could not work with its peers, because of their release or the stored TLS settings."""
    # Imported lazily, so that the other commands start fast.
    from ..inspection.tls_checks import check_files, peer_problems

    tls = {node.id: check_files(backend, node, is_forced=is_forced) for node in left}
    # A voter may be unready only because of an election, or because it is still catching up. So look again.
    for _ in poll(ELECTION_SECONDS_MAX):
        view = cluster_view_of(backend, timeout_seconds=SLOW_PROBE_TIMEOUT_SECONDS)
        members = [member for member in view.nodes if member.node in left]
        if not is_forced:
            _check_releases(view, members)
        if absent := [member for member in members if member.absence]:
            return absent
        unready = _unready_without_report(backend, view)
        # A leader goes last, so that its group needs only one election.
        member = min(members, key=lambda it: (it.id not in unready, not it.reasons(), len(_led_groups(it))))
        if is_forced:
            return [member]
        node_id = member.id
        if lost := view.lost_without([node_id], member.memberships):
            named = ", ".join(f"`{group}`" for group in lost)
            problems = [f"{named} would have no majority without it.", *view.absences(*lost)]
            break
        if problems := peer_problems(backend, view, member, tls[node_id]):
            break
        problems = view.outages([node_id])
        if not problems and view.lost_without([node_id, *unready], member.memberships):
            others = ", ".join(each for each in unready if each != node_id)
            problems = [f"The majority would depend on {others}, which cannot be confirmed as ready."]
        if not problems:
            return [member]
    raise ClusterError(f"{node_id} was not restarted: {' '.join(problems)} `--force` restarts it anyway.")


def _check_releases(view: LocalView, members: Sequence[LocalNode]) -> None:
    """Raises ClusterError if a restarted member would refuse so many peers as too old that it finds no majority."""
    old = [id for id, report in view.reports.items() if any(each.known < FLOOR for each in report.groups.values())]
    for member in members:
        peers = [id for id in old if id != member.id]
        if view.lost_without(peers, member.memberships):
            raise ClusterError(
                f"{member.id} was not restarted: the release of {', '.join(peers)} is too old for a rolling upgrade. "
                "Upgrade all nodes at once, with `mufakat down` and `mufakat up`."
            )


def _unready_without_report(backend: Backend, view: LocalView) -> list[str]:
    """Returns the nodes that report no status and fail the public readiness check. All nodes report no status if the
    stored admin token is newer than theirs."""
    silent = [each.node for each in view.nodes if not each.report and not each.absence]
    return [node.id for node in silent if backend.client(node).probe("/readyz")[0] != 200]


def _without_majority(view: LocalView, members: Sequence[LocalNode]) -> list[str]:
    groups = (group for each in members for group, membership in each.memberships.items() if membership != "none")
    return [group for group in groups if not view.has_majority(group)]


def _led_groups(member: LocalNode) -> list[str]:
    return [group for group in member.node.groups if (state := member.report_of(group)) and state.role == "leader"]


def _role(member: LocalNode) -> str:
    if member.absence or not member.report:
        return member.absence or "role unknown"
    role = f"leader of {', '.join(led)}" if (led := _led_groups(member)) else "follower"
    return f"{role}; {sick.problem}" if (sick := member.report.sick.get(member.id)) else role


def _describe_rest(done: Sequence[Node], left: Sequence[Node]) -> str:
    command = " ".join(["mufakat restart", *(node.id for node in left)])
    return f"Restarted and ready: {_names(done) or 'none'}. `{command}` continues."


def _names(nodes: Sequence[Node]) -> str:
    return ", ".join(node.id for node in nodes)
