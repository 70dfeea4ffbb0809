"""Decides how a node answers a join request. Only a leader admits a node, after it has bound the node's disk."""

from msgspec.structs import replace

from ..config import NodeConfig
from ..core import founding, voter_liveness
from ..core.admission_state import is_founded
from ..core.raft import RaftCore
from ..core.types import NO_NODE, NodeId, Role
from ..messaging.peer_messages import ADD, BIND, REMOVE, MemberChange
from . import reasons, trust
from .group_identity import UNKNOWN_GROUP_ID
from .messages import ADMITTED, EMPTY, OTHER_GROUP_ID, REFUSED, REVERTED, WAIT, JoinReply, JoinRequest

#: A member with a lost disk counts as running for this long after its last join request.
RETURNED_MS_MAX = 5_000


def decide(core: RaftCore, request: JoinRequest, group_id: str, config: NodeConfig) -> JoinReply | MemberChange:
    """Returns the reply, or the change that this leader must commit before it calls `confirm`. `group_id` is the
    group identity of the requester's data."""
    trust.meet(core, request.node, request.incarnation, group_id)
    if not founding.has_group(core):
        reply = wait(core) if core.admission.joining else JoinReply(EMPTY, core.state.term)
        return replace(reply, invites=_invites(core, request))
    if trust.is_foreign(core, group_id):
        reason = reasons.other_group_id(config.group, request.node, group_id, core.id, trust.reported_group_id(core))
        return JoinReply(OTHER_GROUP_ID, core.state.term, reason=reason)
    if core.state.role is not Role.LEADER:
        return replace(wait(core), invites=_invites(core, request))
    if request.node not in core.configuration.members:
        if request.joins:
            return MemberChange(ADD, request.node, request.address)
        return JoinReply(REFUSED, reason=reasons.no_member(request))
    bound, progress = core.configuration.incarnation_of(request.node), core.progress.get(request.node)
    if bound and bound != request.incarnation:
        return _replace(core, request, config)
    if progress is not None and progress.is_reverted and bound:
        return JoinReply(REVERTED, core.state.term, core.id)
    if (
        progress is not None
        and group_id == UNKNOWN_GROUP_ID
        and not (bound or progress.match_index or progress.is_reverted)
    ):
        # A binding would vouch for this data. The node has not accepted our log, so it may be of another group.
        return wait(core)
    return MemberChange(BIND, request.node, request.address, request.incarnation)


def below_floor(core: RaftCore, request: JoinRequest, *, known: int, floor: int) -> JoinReply:
    """Answers a node whose release is too old. A refusal is evidence of a group, so it needs one."""
    if not founding.has_group(core) and not core.admission.joining:
        return JoinReply(EMPTY, core.state.term)
    return JoinReply(REFUSED, reason=reasons.below_floor(request, core.id, known=known, floor=floor))


def confirm(core: RaftCore, request: JoinRequest, begins: int) -> JoinReply:
    """Admits the requester if its binding is committed. `begins` is the log version at the start of the log."""
    committed = core.configurations.at(core.log.commit_index)
    if core.state.role is not Role.LEADER or committed.incarnation_of(request.node) != request.incarnation:
        return wait(core)
    return JoinReply(ADMITTED, core.state.term, core.id, begins=begins)


def wait(core: RaftCore) -> JoinReply:
    leader = core.state.leader
    return JoinReply(WAIT, core.state.term, leader, core.configuration.address_of(leader))


def _invites(core: RaftCore, request: JoinRequest) -> bool:
    """Returns True if an election may need the requester's vote, and the requester needs no admission to give it."""
    configuration = core.configuration
    is_bound = (request.node, request.incarnation) in configuration.incarnations
    # A restored or older group also counts unbound disks. There, only a committed binding makes the vote safe.
    return is_bound and is_founded(configuration.group_id) and core.state.leader == NO_NODE


def _replace(core: RaftCore, request: JoinRequest, config: NodeConfig) -> JoinReply | MemberChange:
    """Removes a member that returns with another disk, if allowed. Its next request adds it again."""
    configuration = core.configuration
    # At another address, the requester may be a second node that has the id by mistake.
    if not (config.replaces_empty and request.joins) or request.address != configuration.address_of(request.node):
        return JoinReply(REFUSED, reason=reasons.other_disk(request))
    if not voter_liveness.is_silent(core, request.node):
        return wait(core)
    core.admission.on_member_returned(request.node, core.now_ms)
    if absent := [voter for voter in configuration.voters if not _is_running(core, voter)]:
        return JoinReply(REFUSED, reason=reasons.replaced_later(request, absent))
    # The incarnation stops a delayed attempt from removing the node after it has been added again.
    return MemberChange(REMOVE, request.node, incarnation=configuration.incarnation_of(request.node))


def _is_running(core: RaftCore, voter: NodeId) -> bool:
    """Includes a voter that waits for its own replacement. Two such voters would otherwise wait for each other."""
    returned_ms = core.admission.returned_ms.get(voter)
    has_returned = returned_ms is not None and core.now_ms - returned_ms <= RETURNED_MS_MAX
    return has_returned or voter_liveness.is_responding(core, voter)
