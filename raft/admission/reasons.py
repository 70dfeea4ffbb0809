"""Tells an operator why a node takes no part in its group, and what to do.

A join reply carries no code. So the functions for a peer's refusal return only a text.
"""

from collections.abc import Sequence

from ..core.types import Configuration, NodeId
from ..readiness import Reason
from .group_identity import described_group_id
from .messages import JoinRequest

WAYS_OUT = (
    "Start the nodes that have the data. If a majority of the disks is lost, run `mufakat recover DIR` on a "
    "remaining disk, or `mufakat restore FILE`. To start empty on purpose, stop all nodes and then delete all their "
    "data: `mufakat down --wipe`, `docker compose down --volumes`, or `helm uninstall` and `kubectl delete pvc`"
)
GROUP_EXISTS = Reason(
    "group_exists",
    f"this node has no data, and the group has no leader that could admit it. {WAYS_OUT}. If `mufakat restore` was "
    "interrupted, only repeat that command",
)
ADMISSION_PENDING = Reason("admission_pending", "this node has no data, and waits until the leader admits it")
NO_LEADER_YET = Reason("no_leader_yet", "this node is waiting to join a group, and no leader has replied yet")
WAITS_FOR_BACKUP = Reason(
    "waits_for_backup", "no initial member has data, and MUFAKAT_BOOTSTRAP=backup waits for `mufakat restore FILE`"
)
JOIN_FORBIDS = Reason(
    "join_forbids",
    "no initial member has data, and MUFAKAT_JOIN forbids a new group, because it overrides MUFAKAT_BOOTSTRAP. To "
    "create one, remove MUFAKAT_JOIN from the initial members. Otherwise run `mufakat restore FILE`",
)


def recorded_members(silent: Sequence[NodeId], file: str) -> Reason:
    return Reason(
        "group_may_exist",
        f"this node has no data, and the group may still exist on {', '.join(silent)}. {WAYS_OUT}. If no disk is "
        f"left, delete {file}",
    )


def backup_needs(silent: Sequence[NodeId]) -> Reason:
    text = f"this node has no data, and {', '.join(silent)} must reply before it joins or gets a backup"
    return Reason("backup_needs_all", text)


def all_needed(silent: Sequence[NodeId]) -> Reason:
    return Reason(
        "all_needed",
        f"this node has no data, and has no reply from: {', '.join(silent)}. A silent node may have the data, so "
        "a new group needs the reply of every node (MUFAKAT_BOOTSTRAP=all). Start the silent nodes, with an empty "
        "disk if theirs is lost. If they run, check their addresses and peer ports. If one no longer exists, remove "
        "it from MUFAKAT_CLUSTER and MUFAKAT_ADDED_NODES, or lower the number of pods, and restart the waiting nodes",
    )


def majority_needed(founders: Sequence[NodeId], *, needed: int, running: int) -> Reason:
    text = f"a new group is formed when {needed} of {', '.join(founders)} are running; running so far: {running}"
    return Reason("majority_needed", text)


def unsaved(error: OSError) -> Reason:
    return Reason("admission_unsaved", f"could not save what this node knows about its group: {error}")


def below_floor(request: JoinRequest, peer: NodeId, *, known: int, floor: int) -> str:
    return (
        f"its release is too old: it supports log version {known}, and {peer} needs log version {floor}; upgrade "
        f"{request.node} to the release of {peer}"
    )


def no_member(request: JoinRequest) -> str:
    return f"not a member of the group; add it with `mufakat member add {request.node} {request.address}`"


def other_disk(request: JoinRequest) -> str:
    return (
        "its data directory is not the one that is registered in the group; its earlier votes and entries are lost. "
        f"Run `mufakat member remove {request.node}`, then `mufakat member add {request.node} {request.address}` to "
        "add it again as a learner"
    )


def replaced_later(request: JoinRequest, absent: Sequence[NodeId]) -> str:
    condition = f"{', '.join(absent)} respond{'s' * (len(absent) == 1)} again"
    return f"{other_disk(request)}. Otherwise it is replaced automatically when {condition}"


def reverted(refusal: str) -> Reason:
    advice = refusal or (
        "it does not vote until a leader has added it again. If there is no leader, start all other nodes. If they "
        "are no majority, run `mufakat recover DIR` on the newest disk"
    )
    return Reason("reverted", f"its disk went back in time, for example to a snapshot of the machine: {advice}")


def other_group_id(group: str, node: NodeId, group_id: str, peer: NodeId, peer_group_id: str) -> str:
    return (
        f"its data has a different group identity ({described_group_id(group_id)}) from that of {peer} "
        f"({described_group_id(peer_group_id)}), and the two must never mix. "
        f"To keep the data of {peer}, stop {node}, move "
        f"its folder of the group {group} away and restart it. {_keep_own(node)}. Otherwise move that folder away on "
        "all nodes, and restore the backup on all of them with one identity (`mufakat restore --life`)"
    )


def unknown_leader(node: NodeId, leader: NodeId) -> Reason:
    return Reason(
        "unknown_leader",
        f"its data has no group identity, and no member that it knows follows the leader {leader}, which may belong "
        f"to another group. Start all other members. To keep the data of {leader}, stop {node}, move its folder of "
        f"this group away and restart it. {_keep_own(node)}",
    )


def _keep_own(node: NodeId) -> str:
    return f"To keep the data of {node}, stop all nodes and run `mufakat recover DIR` on its data directory"


def wrong_id(configuration: Configuration, request: JoinRequest) -> Reason | None:
    """Returns a reason if the node's data directory was written under another node id."""
    bound = [id for id, incarnation in configuration.incarnations if incarnation == request.incarnation]
    # Restored data is not bound to an id yet.
    owners = bound if configuration.incarnations else configuration.members
    if not owners or request.node in owners:
        return None
    text = f"its data belongs to {' or '.join(owners)}, but this node is {request.node}; correct MUFAKAT_NODE_ID"
    return Reason("wrong_id", text)
