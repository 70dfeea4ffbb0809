"""Defines the headers that identify a node to its peers, and decides which requests and replies are accepted.

    Authorization           Bearer <cluster secret>
    X-Mufakat-Node          the node id
    X-Mufakat-Address       the node's host:port for clients, so that a peer that does not know the node can reply
    X-Mufakat-Incarnations  <group>=<id>,...: for each Raft group, the random id of its data directory (*incarnation*)
    X-Mufakat-Lives         <group>=<id>,...: for each Raft group, the id of its log (*group identity* or *life*).
                            All members share this id. Restoring a backup creates a new id.
    X-Mufakat-Known         the newest version of the log's command format that the node supports; only in requests
    X-Mufakat-Cluster       the cluster id, if known (`raft.cluster_id`); also in error responses

Peers send most messages over a long-lived WebSocket (*stream*). Group identities and the cluster id can change while
it is open, so the text frame `<group>=<id>,...,cluster=<id>` is sent before the first message and after each change.

Replies and requests have different rules (docs/membership.md):

- The Raft configuration records the incarnation of each member. A reply counts only if its sender still has that
  incarnation, or if none is recorded yet. So a member with a wiped disk cannot count towards a quorum.
- A request is accepted from a member that passes the same incarnation check.
- A request is also accepted from the receiver's leader, or from any node if the receiver knows no leader. A receiver
  whose log is behind may not have the leader in its configuration yet (Raft thesis 4.1).
- Requests and replies from a node with a different group identity or cluster id are always rejected.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from mufakat_server.common.settings.config import PEER_PORT_OFFSET

from ..cluster_id import ClusterId
from ..core.types import NO_NODE, NodeId
from ..group_identity import ANY_LIFE, UNKNOWN_LIFE, is_life, may_be_the_same
from ..node import RaftNode
from ..state_machine import FIRST_VERSION

AUTHORIZATION_HEADER = "Authorization"
NODE_HEADER = "X-Mufakat-Node"
ADDRESS_HEADER = "X-Mufakat-Address"
INCARNATIONS_HEADER = "X-Mufakat-Incarnations"
LIVES_HEADER = "X-Mufakat-Lives"
KNOWN_HEADER = "X-Mufakat-Known"
CLUSTER_HEADER = "X-Mufakat-Cluster"
#: Upper bound on the number of digits in a version.
_KNOWN_LENGTH_MAX = 9
#: The key of the cluster id in a text frame. No group has this name.
_CLUSTER = "cluster"


@dataclass(frozen=True, slots=True)
class Identity:
    node: NodeId
    #: The client address, `host:port`.
    address: str
    secret: str
    #: The id of each group's data directory.
    incarnations: Mapping[str, str]
    #: Returns the current identity of each group.
    lives: Callable[[], Mapping[str, str]] = dict
    cluster: ClusterId = field(default_factory=ClusterId)
    #: The highest log version that this node supports.
    known: int = FIRST_VERSION
    #: Identifies this run of the process.
    boot: str = ""
    #: The difference between the peer port and the client port of every node in the cluster.
    peer_port_offset: int = PEER_PORT_OFFSET

    def request_headers(self) -> dict[str, str]:
        return {
            AUTHORIZATION_HEADER: f"Bearer {self.secret}",
            ADDRESS_HEADER: self.address,
            KNOWN_HEADER: str(self.known),
            **self.answer_headers(),
        }

    def answer_headers(self) -> dict[str, str]:
        changing = changing_headers(self.lives(), self.cluster.id)
        return {NODE_HEADER: self.node, INCARNATIONS_HEADER: encode_groups(self.incarnations), **changing}


class PeerClaims:
    """The information that a peer has sent about itself: data directories, group identities, cluster and version."""

    __slots__ = ("_incarnations", "_lives", "_verdicts", "cluster", "known")

    def __init__(self, headers: Mapping[str, str]) -> None:
        #: The peer's cluster id, or "" if it sent no id.
        self.cluster = headers.get(CLUSTER_HEADER, "")
        #: The highest log version that the peer supports.
        self.known = _decode_known(headers.get(KNOWN_HEADER, ""))
        self._incarnations = _decode(headers.get(INCARNATIONS_HEADER, ""))
        self._lives = _decode(headers.get(LIVES_HEADER, ""))
        #: Group -> (Raft configuration, leader, our group identity, result of `verdicts`). The result stays valid
        #: while the first three are unchanged. The identity is None if it can no longer change.
        self._verdicts: dict[str, tuple[object, NodeId, str | None, tuple[bool, bool]]] = {}

    def update(self, frame: str) -> None:
        """Updates the group identities and the cluster id from a text frame of the stream."""
        self._lives = _decode(frame)
        self.cluster = self._lives.pop(_CLUSTER, self.cluster)
        self._verdicts.clear()

    def verdicts(self, node: RaftNode, peer: NodeId) -> tuple[bool, bool]:
        """Returns `(requests are accepted, replies count)` for `peer`. Cached, because it runs for every message."""
        core = node.core
        configuration, leader = core.configurations.latest, core.state.leader
        before = self._verdicts.get(node.group)
        if before is not None and before[0] is configuration and before[1] == leader:
            life = before[2]
            if life is None or life == node.life:
                return before[3]
        peer_data, life = self.of(node.group), node.life
        verdicts = (is_request_accepted(node, peer, *peer_data), does_reply_count(node, peer, *peer_data))
        self._verdicts[node.group] = (configuration, leader, None if is_life(life) else life, verdicts)
        return verdicts

    def of(self, group: str) -> tuple[str, str]:
        """Returns the peer's incarnation and group identity for `group`. A missing value is ""."""
        return self._incarnations.get(group, ""), self._lives.get(group, UNKNOWN_LIFE)


def encode_groups(by_group: Mapping[str, str]) -> str:
    """Encodes a header that has one value for each group, such as `cache=a,lock=b`."""
    return ",".join(f"{group}={value}" for group, value in sorted(by_group.items()))


def changing_headers(lives: Mapping[str, str], cluster: str) -> dict[str, str]:
    """Returns the headers that can change while a node runs."""
    headers = {LIVES_HEADER: encode_groups(lives)}
    return {**headers, CLUSTER_HEADER: cluster} if cluster else headers


def identity_frame(lives: Mapping[str, str], cluster: str) -> str:
    """Returns the group identities and the cluster id as a text frame for a stream."""
    return encode_groups({**lives, _CLUSTER: cluster} if cluster else lives)


def _decode(header: str) -> dict[str, str]:
    return {group: value for group, _, value in (part.partition("=") for part in header.split(","))}


def _decode_known(header: str) -> int:
    """Parses the version header. Returns `FIRST_VERSION` if it is invalid or missing. Old releases do not send it."""
    is_number = header.isascii() and header.isdigit() and len(header) <= _KNOWN_LENGTH_MAX
    return int(header) if is_number else FIRST_VERSION


def does_reply_count(node: RaftNode, peer: NodeId, incarnation: str, life: str = ANY_LIFE) -> bool:
    """Returns True if replies of `peer` count: its data directory and group identity match what `node` knows."""
    return node.core.configuration.incarnation_of(peer) in ("", incarnation) and may_be_the_same(node.life, life)


def is_request_accepted(node: RaftNode, peer: NodeId, incarnation: str, life: str = ANY_LIFE) -> bool:
    """Returns True if `node` accepts requests from `peer` with this data directory and group identity."""
    if not may_be_the_same(node.life, life):
        return False
    configuration = node.core.configuration
    is_member = peer in configuration.voters or peer in configuration.learners
    return (is_member and does_reply_count(node, peer, incarnation)) or node.core.state.leader in (NO_NODE, peer)
