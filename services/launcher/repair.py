"""Implements `mufakat repair`, which replaces a node's damaged data with data from the other nodes.

    remove and add the member -> move the damaged files aside -> restart the node -> learner -> voter

Only data that the node itself rejects is moved, and nothing is deleted. A majority of the group must be healthy
without this node, because such a majority has every acknowledged write.
"""

from mufakat_server.services.launcher.backend import Backend
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.cluster_view import ClusterMember, ClusterView
from mufakat_server.services.launcher.errors import ClusterError
from mufakat_server.services.launcher.lifecycle import Surroundings
from mufakat_server.services.launcher.printing import echo
from mufakat_server.services.launcher.topology import Node
from mufakat_server.services.launcher.waiting import (
    VOTES_SECONDS_MAX,
    let_end,
    look_while_electing,
    wait_live,
    wait_ready,
    wait_votes,
)


def repair_node(surroundings: Surroundings, node_id: str) -> None:
    """Repairs one node, and waits until it is a voter in each group again.

    An interrupted repair can be repeated: the membership change comes first, so the node keeps reporting the damage
    until only its restart remains.
    """
    surroundings.home.require_cluster()
    with surroundings.home.exclusive():
        backend = surroundings.backend(surroundings.settled(surroundings.home.require_cluster()))
        node = backend.topology.node(node_id)
        let_end(backend, [node])
        if not backend.process_of(node).is_running:
            backend.start(node)
        wait_live(backend, node)
        calls = Calls(backend)
        told = calls.told(node)
        problems = {} if isinstance(told, str) else told.refused
        if not problems:
            raise ClusterError(f"Nothing is damaged on {node_id}: it refuses none of its data.")
        for group, problem in problems.items():
            echo(f"{node_id}, group {group}: {problem}")
        helpers = {group: _sound_member(backend, node, group) for group in problems}
        for group, helper in helpers.items():
            _admit_anew(calls, backend, node, group, helper)
        for group, aside in calls.ask(node, "/admin/repair", {})["put_aside"].items():
            echo(f"The damaged files of {group} are kept in {aside}.")
        backend.stop(node)
        backend.start(node)
    wait_live(backend, node)
    seconds, _ = wait_ready(backend, [node], timeout_seconds=VOTES_SECONDS_MAX)
    seconds += wait_votes(backend, node_id, list(problems))
    echo(f"{node_id} has its data back from the others and votes again ({seconds:.1f} s).")


def _sound_member(backend: Backend, damaged: Node, group: str) -> ClusterMember:
    """Returns a ready voter, after checking that a majority is ready without the damaged node.

    Waits if an election may be in progress.
    """

    def sound_ones(now: ClusterView) -> list[ClusterMember]:
        others = [seat for seat in now.voters(group) if seat.node.id != damaged.id]
        return [seat for seat in others if seat.answer and (told := seat.answer.groups.get(group)) and told.ready]

    def majority(now: ClusterView) -> int:
        return len(now.voters(group)) // 2 + 1

    sound, now = look_while_electing(sound_ones, backend, group, majority)
    voters, needed = now.voters(group), majority(now)
    if len(sound) < needed:
        named = ", ".join(seat.node.id for seat in voters)
        raise ClusterError(
            f"Only {len(sound)} of the {len(voters)} voters of {group} ({named}) are ready and {needed} are needed, "
            f"without {damaged.id}, to be sure that they hold all that was acknowledged. Start or repair the others "
            "first. If a majority is lost for good: `mufakat recover` makes a group out of one disk, `mufakat "
            "restore` begins anew from a backup."
        )
    return sound[0]


def _admit_anew(calls: Calls, backend: Backend, node: Node, group: str, helper: ClusterMember) -> None:
    """Removes the node and adds it again, so that the group accepts a new data directory for it."""
    assert helper.answer is not None
    reached_at = helper.answer.addresses.get(node.id)
    calls.ask(helper.node, "/admin/members", {"remove": {"id": node.id, "group": group}})
    added = {"id": node.id, "address": reached_at or f"{backend.host}:{node.client_port}", "group": group}
    calls.ask(helper.node, "/admin/members", {"add": added})
    echo(f"{group} takes {node.id} in anew.")
