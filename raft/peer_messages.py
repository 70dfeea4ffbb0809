"""What the nodes of a group tell each other: the core's messages, commands for the leader, pieces of snapshots.

How they become bytes is in `raft.transport.codec`, and how large they may be in `raft.transport.limits`.
"""

from dataclasses import dataclass
from typing import Protocol

from msgspec import Struct

from mufakat_server.raft.core.messages import AppendEntriesReply, InstallSnapshot, InstallSnapshotReply, Message
from mufakat_server.raft.core.types import Index, NodeId, Term

#: Commands and bytes that one `Forward` carries at most; the first command always fits. On a slow line a large one
#: holds up all of its commands, and what other groups have to say.
FORWARD_COMMANDS_MAX = 1024
FORWARD_BYTES_MAX = 256 << 10

#: Why a leader takes no forward: `REFUSED_NOT_LEADING` is tried again elsewhere, `REFUSED_OVERLOADED` is told
#: to the client.
REFUSED_NOT_LEADING = "not_leading"
REFUSED_OVERLOADED = "overloaded"


class Forward(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=10):
    """Commands for the leader to propose. `batch` is unique over restarts of the sender. Without commands it says
    that clients of the sender wait for what is in the log already: they hear of its commit at once."""

    sender: NodeId
    to: NodeId
    batch: int
    commands: tuple[bytes, ...]


class ForwardReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=11):
    """The batch stands at `index` and following, in `term`; or `refused` says why it stands nowhere."""

    sender: NodeId
    to: NodeId
    batch: int
    term: Term
    index: Index
    refused: str = ""


#: What travels by `send`: nobody waits for an answer to it.
PeerMessage = Message | Forward | ForwardReply


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """A piece of a snapshot file on its way. `message` is what the core will be told once all of it is there."""

    message: InstallSnapshot
    snapshot_id: str
    #: Size of the whole file in bytes.
    size: int
    offset: int
    data: bytes
    checksum: int


@dataclass(frozen=True, slots=True)
class SnapshotChunkReply:
    """Where to go on; or the core's reply, once the whole is durable or was not needed, or where the leader's term is
    over; or why nothing is taken at present."""

    next_offset: int
    reply: InstallSnapshotReply | AppendEntriesReply | None = None
    refusal: str = ""


class MemberChange(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """How the members shall be: `member` among them, reached at `address`; or not among them."""

    action: str
    member: NodeId
    #: `host:port` for clients; the peer port follows from it.
    address: str = ""
    #: Of `BIND` only.
    incarnation: str = ""


class MemberChangeReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What became of a change at the node that it was put to."""

    #: "done", "same" (it was so already), "refused", "elsewhere" (this node does not lead) or "unknown".
    outcome: str
    #: Why it was refused, in a sentence.
    reason: str = ""


class Transport(Protocol):
    """How a node reaches its peers. What asks a peer raises ConnectionError or TimeoutError where no answer came."""

    def send(self, message: PeerMessage) -> bool:
        """Hand over a message without blocking. False where it is certain that it was not sent."""

    def flush(self) -> None:
        """Let what was handed over leave: one call for all messages of a turn."""

    def is_connected(self, peer: NodeId) -> bool: ...

    async def send_chunk(self, chunk: SnapshotChunk) -> SnapshotChunkReply: ...

    async def change_members(self, to: NodeId, change: MemberChange) -> MemberChangeReply:
        """Put a change to the leader."""

    async def inquire(self, to: NodeId, question: bytes) -> bytes:
        """Put a service's question to the leader's."""
