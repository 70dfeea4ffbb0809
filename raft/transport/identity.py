"""Defines the headers that identify a node to its peers.

    Authorization           Bearer <cluster secret>
    X-Mufakat-Node          the node id
    X-Mufakat-To            the id of the node that a request is for (`raft.transport.recipient`)
    X-Mufakat-Address       the node's host:port for clients, so that a peer that does not know the node can reply
    X-Mufakat-Incarnations  <group>=<id>,...: for each Raft group, the random id of its data directory (*incarnation*)
    X-Mufakat-Lives         <group>=<id>,...: for each Raft group, the id of its log (*group identity*).
                            All members share this id. Restoring a backup creates a new id.
    X-Mufakat-Known         the newest version of the log's command format that the node supports
    X-Mufakat-Cluster       the cluster id, if known (`raft.admission.cluster_id`); also in error responses
    X-Mufakat-Invites       only in a join reply, and only if `JoinReply.invites` is true

Peers send most messages over a long-lived WebSocket (*stream*). Group identities and the cluster id can change while
it is open, so the text frame `<group>=<id>,...,cluster=<id>` is sent before the first message and after each change.

`raft.admission.trust` decides from these values which requests and replies are accepted.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from mufakat_server.common.settings.config import PEER_PORT_OFFSET

from ..admission.cluster_id import ClusterId
from ..admission.group_identity import UNKNOWN_GROUP_ID, is_group_id
from ..admission.trust import does_reply_count, is_request_accepted
from ..core.types import NodeId
from ..node.node import RaftNode
from ..state_machine import FIRST_VERSION

AUTHORIZATION_HEADER = "Authorization"
NODE_HEADER = "X-Mufakat-Node"
RECIPIENT_HEADER = "X-Mufakat-To"
ADDRESS_HEADER = "X-Mufakat-Address"
INCARNATIONS_HEADER = "X-Mufakat-Incarnations"
GROUP_IDS_HEADER = "X-Mufakat-Lives"
KNOWN_HEADER = "X-Mufakat-Known"
CLUSTER_HEADER = "X-Mufakat-Cluster"
INVITES_HEADER = "X-Mufakat-Invites"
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
    incarnations: dict[str, str]
    #: Returns the current identity of each group.
    group_ids: Callable[[], Mapping[str, str]] = dict
    cluster: ClusterId = field(default_factory=ClusterId)
    #: The highest log version that this node supports, and the lowest that it demands of a peer.
    known: int = FIRST_VERSION
    floor: int = FIRST_VERSION
    #: Identifies this run of the process.
    boot: str = ""
    #: The difference between the peer port and the client port of every node in the cluster.
    peer_port_offset: int = PEER_PORT_OFFSET

    def request_headers(self) -> dict[str, str]:
        return {AUTHORIZATION_HEADER: f"Bearer {self.secret}", ADDRESS_HEADER: self.address, **self.answer_headers()}

    def answer_headers(self) -> dict[str, str]:
        return {
            NODE_HEADER: self.node,
            KNOWN_HEADER: str(self.known),
            INCARNATIONS_HEADER: encode_groups(self.incarnations),
            **changing_headers(self.group_ids(), self.cluster.id),
        }


class PeerClaims:
    """The information that a peer has sent about itself: data directories, group identities, cluster and version."""

    __slots__ = ("_group_ids", "_incarnations", "_verdicts", "cluster", "known")

    def __init__(self, headers: Mapping[str, str]) -> None:
        #: The peer's cluster id, or "" if it sent no id.
        self.cluster = headers.get(CLUSTER_HEADER, "")
        #: The highest log version that the peer supports.
        self.known = known_in(headers)
        self._incarnations = _decode(headers.get(INCARNATIONS_HEADER, ""))
        self._group_ids = _decode(headers.get(GROUP_IDS_HEADER, ""))
        #: Group -> (Raft configuration, leader, result of `verdicts`). The result stays valid while the first two
        #: are unchanged.
        self._verdicts: dict[str, tuple[object, NodeId, tuple[bool, bool]]] = {}

    def update(self, frame: str) -> None:
        """Updates the group identities and the cluster id from a text frame of the stream."""
        self._group_ids = _decode(frame)
        self.cluster = self._group_ids.pop(_CLUSTER, self.cluster)
        self._verdicts.clear()

    def verdicts(self, node: RaftNode, peer: NodeId) -> tuple[bool, bool]:
        """Returns `(requests are accepted, replies count)` for `peer`. Cached, because it runs for every message."""
        core = node.core
        configuration, leader = core.configurations.latest, core.state.leader
        before = self._verdicts.get(node.group)
        if before is not None and before[0] is configuration and before[1] == leader:
            return before[2]
        incarnation, group_id = self.of(node.group)
        verdicts = (
            is_request_accepted(core, peer, incarnation, group_id),
            does_reply_count(core, peer, incarnation, group_id),
        )
        # Without two final identities, the result depends on more than the configuration and the leader.
        if is_group_id(group_id) and is_group_id(node.group_id):
            self._verdicts[node.group] = (configuration, leader, verdicts)
        return verdicts

    def of(self, group: str) -> tuple[str, str]:
        """Returns the peer's incarnation and group identity for `group`. A missing value is ""."""
        return self._incarnations.get(group, ""), self._group_ids.get(group, UNKNOWN_GROUP_ID)


def encode_groups(by_group: Mapping[str, str]) -> str:
    """Encodes a header that has one value for each group, such as `cache=a,lock=b`."""
    return ",".join(f"{group}={value}" for group, value in sorted(by_group.items()))


def changing_headers(group_ids: Mapping[str, str], cluster: str) -> dict[str, str]:
    """Returns the headers that can change while a node runs."""
    headers = {GROUP_IDS_HEADER: encode_groups(group_ids)}
    return {**headers, CLUSTER_HEADER: cluster} if cluster else headers


def identity_frame(group_ids: Mapping[str, str], cluster: str) -> str:
    """Returns the group identities and the cluster id as a text frame for a stream."""
    return encode_groups({**group_ids, _CLUSTER: cluster} if cluster else group_ids)


def _decode(header: str) -> dict[str, str]:
    return {group: value for group, _, value in (part.partition("=") for part in header.split(","))}


def known_in(headers: Mapping[str, str]) -> int:
    """Returns the version in the headers, or `FIRST_VERSION` if it is invalid or missing."""
    header = headers.get(KNOWN_HEADER, "")
    is_number = header.isascii() and header.isdigit() and len(header) <= _KNOWN_LENGTH_MAX
    return int(header) if is_number else FIRST_VERSION
