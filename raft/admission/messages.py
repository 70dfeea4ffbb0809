"""Defines the join request, by which a node asks its peers about its place in the group, and the reply."""

from msgspec import Struct

from ..core.types import NO_NODE, Index, NodeId, Term
from ..state_machine import FIRST_VERSION

#: Values of `JoinReply.verdict`. `EMPTY`: the peer knows of no group. `WAIT`: retry, or ask the leader.
#: `OTHER_GROUP_ID`: the group identities differ.
EMPTY, ADMITTED, REFUSED, WAIT, OTHER_GROUP_ID = "empty", "admitted", "refused", "wait", "other life"
#: The requester has lost entries that it acknowledged.
REVERTED = "reverted"
#: Replaces the verdict of any reply from a node of another cluster. Never sent.
OTHER_CLUSTER = "other cluster"


class JoinRequest(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Asks whether `node`, with the data directory `incarnation`, may participate in the group."""

    node: NodeId
    incarnation: str
    #: The node's client address, `host:port`.
    address: str
    #: True if the leader should add the node when it is not a member.
    joins: bool = False


class JoinReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    verdict: str
    #: The term of the replying node. An admitted node starts in this term, with its vote set to `leader`.
    term: Term = 0
    leader: NodeId = NO_NODE
    #: The leader's address, if the replying node knows it.
    address: str = ""
    reason: str = ""
    #: Unused. It keeps the position of `begins`.
    commit_index: Index = 0
    #: Only in an `ADMITTED` reply: the *log version* at the start of the group's log. A log version defines which
    #: commands exist and how they are applied.
    begins: int = FIRST_VERSION
    #: The data directory of the replying node. Never sent; the transport takes it from the response's headers.
    incarnation: str = ""
    #: True if the requester's disk is a member of the replying node's group, and that node knows no leader. A header
    #: carries this, because earlier releases reject a body with an unknown field.
    invites: bool = False

    @property
    def proves_group(self) -> bool:
        """True if this reply is evidence that the group exists."""
        return self.leader != NO_NODE or self.verdict not in (EMPTY, OTHER_CLUSTER)
