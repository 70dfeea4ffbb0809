"""Defines the peer messages that the Raft algorithm (the *core*) does not handle: forwarded commands, snapshot chunks
and membership changes. `raft.transport.codec` has the encoding, and `raft.messaging.limits` the size limits."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, final

from msgspec import Struct

from ..core.messages import AppendEntriesReply, InstallSnapshot, InstallSnapshotReply, Message
from ..core.types import Index, NodeId, Term
from ..payload_refs import Listed

#: Maximum commands and bytes in one `Forward`. A single larger command is sent alone. The limit is low because, on
#: a slow link, a large message delays all of its commands and the messages of other groups.
FORWARD_COMMANDS_MAX = 1024
FORWARD_BYTES_MAX = 256 << 10

#: Reasons why a node rejects a `Forward`. After `REFUSED_NOT_LEADING`, the follower retries. After
#: `REFUSED_OVERLOADED`, it returns an error to its client.
REFUSED_NOT_LEADING = "not_leading"
REFUSED_OVERLOADED = "overloaded"
REFUSED_RESERVED = "reserved"
#: Not a rejection: the leader may hold back some of the commands. Command `n` of batch `b` continues as batch
#: `b + 1 + n`, and gets its own reply.
SPLIT = "split"


class Forward(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=10):
    """Commands that a follower asks the leader to propose. `batch` is an id that is unique across restarts.

    An empty `commands` has a special meaning: the follower's clients wait for entries that are already in the log.
    The leader should then send the new commit index as soon as these entries are committed.
    """

    sender: NodeId
    to: NodeId
    batch: int
    commands: tuple[bytes, ...]


class ForwardReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=11):
    """The batch was appended in `term`, starting at `index`. If `refused` is set, nothing was appended."""

    sender: NodeId
    to: NodeId
    batch: int
    term: Term
    index: Index
    refused: str = ""


@final
class Beacon(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=13):
    """A one-way message to the same service on a peer. `question` selects its handler (`raft.messaging.queries`)."""

    sender: NodeId
    to: NodeId
    question: bytes
    body: bytes


#: Maximum length of the payloads that one request fetches from a peer.
FETCH_BYTES_MAX = 1 << 20

#: The messages that a node handles in its turns. The sender does not wait for a reply.
PeerMessage = Message | Forward | ForwardReply


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """A part of a snapshot file. The follower's core receives `message` when the file is complete."""

    message: InstallSnapshot
    snapshot_id: str
    #: Size of the whole file in bytes.
    size: int
    offset: int
    data: bytes
    checksum: int


@dataclass(frozen=True, slots=True)
class SnapshotChunkReply:
    """The follower's reply to a chunk. Only one of these fields applies:

    next_offset  the offset at which the leader should continue
    reply        the core's reply, if the snapshot is durable or not needed, or if the leader's term is stale
    refusal      the reason why the follower cannot accept the snapshot now
    left_bytes   the follower has the file, and is still fetching this many bytes of the payloads that it lists
    """

    next_offset: int
    reply: InstallSnapshotReply | AppendEntriesReply | None = None
    refusal: str = ""
    left_bytes: int = 0


#: The values of `MemberChange.action`.
ADD = "add"
REMOVE = "remove"
#: Makes a member a learner without a data directory. This removes it and adds it again in one log entry.
REPLACE = "replace"
#: Records a member's address and the id of its data directory. The member cannot rejoin with another directory.
BIND = "bind"


class MemberChange(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A request to add, remove or replace `member`, or to record the id of its data directory (see
    `raft.group.membership`)."""

    action: str
    member: NodeId
    #: The client address, `host:port`. The peer port is derived from it.
    address: str = ""
    #: The id of the member's data directory. The action "bind" records this id. If it is set for "remove", the
    #: member is removed only while it has this id.
    incarnation: str = ""


class MemberChangeReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The outcome of a `MemberChange` at the node that received it."""

    #: "done", "same" (nothing to change), "refused", "elsewhere" (this node is not the leader) or "unknown".
    outcome: str
    #: A sentence that explains a "refused" outcome.
    reason: str = ""


class TransferReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The leader has started a transfer to `successor`, unless `refusal` gives a reason (`raft.group.leadership`)."""

    successor: NodeId = ""
    refusal: str = ""


class Transport(Protocol):
    """Connects a node to its peers. The async methods raise ConnectionError or TimeoutError if no reply arrives."""

    def send(self, message: PeerMessage | Beacon) -> bool:
        """Queues a message without blocking. Returns False if the message was definitely not sent."""

    def flush(self) -> None:
        """Sends the queued messages. Call it once after a series of `send` calls."""

    def is_connected(self, peer: NodeId) -> bool: ...

    def is_backed_up(self, peer: NodeId) -> bool:
        """Returns True if earlier messages to `peer` wait for the connection to accept them."""

    def known_by(self, peer: NodeId) -> int | None:
        """Returns the highest log version that `peer` supports. Returns None for a disconnected peer, because it
        may restart with an older release. Also returns None if the peer is refused, or its disk was replaced."""

    def is_refused(self, peer: NodeId) -> bool:
        """Returns True if `peer` runs a release below the floor (`raft.group.versions`)."""

    def give_up(self, peer: NodeId) -> None:
        """Reports that requests that were forwarded to `peer` have failed. If the network has lost them, they must
        not arrive after its repair, because their clients may have sent newer ones through other nodes."""

    async def send_chunk(self, chunk: SnapshotChunk) -> SnapshotChunkReply: ...

    async def fetch_payloads(self, to: NodeId, group_id: str, listed: Sequence[Listed]) -> list[bytes | None]:
        """Returns the peer's payloads in the same order, and None for each that is missing or damaged there. The
        caller must verify them. It may ask for `FETCH_BYTES_MAX`, or for one larger payload. Raises ConnectionError
        if the peer does not report the identity `group_id`, or one that this group may have got later."""

    async def change_members(self, to: NodeId, change: MemberChange) -> MemberChangeReply:
        """Sends a membership change to the leader."""

    async def start_transfer(self, to: NodeId, successor: NodeId) -> TransferReply:
        """Asks the leader `to` to transfer its leadership."""

    async def inquire(self, to: NodeId, question: bytes, timeout_s: float | None = None) -> bytes:
        """Sends a service's query to the same service on a peer. `timeout_s` replaces the short default timeout."""

    def arrived_bytes(self, peer: NodeId) -> int:
        """Returns a count that grows while a large message arrives: a frame from `peer`, or a snapshot chunk or
        payloads of this group from any node."""
