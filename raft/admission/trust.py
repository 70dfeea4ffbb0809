"""Decides which messages of a peer a node accepts, from the data directory and the group identity of that peer."""

from ..core import founding
from ..core.admission_state import is_founded, needs_binding
from ..core.quorum import quorum_size
from ..core.raft import FROM_LEADER
from ..core.server import Server
from ..core.types import NO_NODE, NodeId
from .group_identity import ANY_GROUP_ID, DRAFT_PREFIX, UNKNOWN_GROUP_ID, may_be_the_same


def reported_group_id(core: Server) -> str:
    """Returns the group identity that this node sends to its peers."""
    if founding.is_draft(core):
        return DRAFT_PREFIX + core.configuration.group_id
    return founding.committed_group_id(core) if core.log.last_index else ANY_GROUP_ID


def meet(core: Server, peer: NodeId, incarnation: str, group_id: str, message: object = None) -> None:
    """Tells a node that has no group yet about a peer. Call this before the core gets the peer's `message`."""
    if founding.has_group(core):
        return
    if group_id == ANY_GROUP_ID and incarnation:
        core.admission.on_empty_peer(peer, incarnation)
    if isinstance(message, FROM_LEADER):
        core.admission.on_leader_identity(peer, message.term, group_id.removeprefix(DRAFT_PREFIX))


def is_foreign(core: Server, group_id: str) -> bool:
    """Returns True if a peer's data with this identity certainly belongs to another group."""
    return not may_be_the_same(reported_group_id(core), group_id)


def is_expected_disk(core: Server, peer: NodeId, incarnation: str, group_id: str) -> bool:
    """Returns True if the peer has the disk that its id is bound to, or a disk that the id could be bound to."""
    is_same = core.configuration.incarnation_of(peer) in ("", incarnation)
    return is_same and not is_foreign(core, group_id)


def does_reply_count(core: Server, peer: NodeId, incarnation: str, group_id: str) -> bool:
    """Returns True if the peer's votes and acknowledgements count towards a quorum."""
    return is_expected_disk(core, peer, incarnation, group_id) and not needs_binding(core.configuration, peer)


def is_request_accepted(core: Server, peer: NodeId, incarnation: str, group_id: str) -> bool:
    """Returns True if this node handles the peer's requests, which can replace its log."""
    if not _is_of_this_group(core, peer, incarnation, group_id):
        return False
    is_member = peer in core.configuration.members and is_expected_disk(core, peer, incarnation, group_id)
    # A node whose log is behind may not have the leader in its configuration yet (Raft thesis 4.1).
    return is_member or core.state.leader in (NO_NODE, peer)


def _is_of_this_group(core: Server, peer: NodeId, incarnation: str, group_id: str) -> bool:
    if not founding.has_group(core):
        # A restored or older group counts unbound disks, so an empty disk must stay out until it is admitted.
        is_safe = group_id.startswith((ANY_GROUP_ID, DRAFT_PREFIX)) or is_founded(group_id)
        # The stored vote names the leader that has admitted this node, or a founder of an older release.
        return is_safe or core.admission.is_admitted or peer == core.state.vote
    own = founding.committed_group_id(core)
    if group_id.startswith(DRAFT_PREFIX):
        return group_id == DRAFT_PREFIX + own
    if is_foreign(core, group_id):
        return False
    return (
        group_id == ANY_GROUP_ID or UNKNOWN_GROUP_ID not in (own, group_id) or is_known_disk(core, peer, incarnation)
    )


def is_known_disk(core: Server, peer: NodeId, incarnation: str) -> bool:
    """Returns True if the bindings show that the peer is in this node's group. For data without an identity."""
    configuration, admission = core.configuration, core.admission
    if _is_bound(core, peer, incarnation) or peer == admission.vouched_leader:
        return True
    if peer == core.state.leader and not configuration.incarnation_of(peer):
        return True
    # A log without these bindings is an incomplete copy, or ends in the first moments of its group.
    has_majority = len(configuration.incarnations) >= quorum_size(len(configuration.voters))
    return not (has_majority and _is_bound(core, core.id, admission.incarnation))


def _is_bound(core: Server, id: NodeId, incarnation: str) -> bool:
    return (id, incarnation) in core.configuration.incarnations
