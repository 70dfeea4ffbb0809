"""An in-process peer network for tests of the driver. It delivers messages with `call_soon`."""

import asyncio

from mufakat_server.raft.admission import trust
from mufakat_server.raft.admission.group_identity import ANY_GROUP_ID, may_be_the_same
from mufakat_server.raft.admission.messages import JoinReply, JoinRequest
from mufakat_server.raft.core.types import NodeId
from mufakat_server.raft.messaging.peer_messages import (
    MemberChange,
    MemberChangeReply,
    PeerMessage,
    SnapshotChunk,
    SnapshotChunkReply,
)
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.transport.codec import decode, encode


class MemoryNetwork:
    """Connects nodes of one group. The core's messages pass through the codec, as they would on the wire."""

    def __init__(self) -> None:
        self.receivers: dict[NodeId, RaftNode] = {}
        self._cut: set[tuple[NodeId, NodeId]] = set()

    def detach(self, node: NodeId) -> None:
        """Simulates the exit of the node's process. All other nodes see a broken connection."""
        del self.receivers[node]
        for receiver in self.receivers.values():
            receiver.peer_lost(node)

    def cut(self, a: NodeId, b: NodeId) -> None:
        """Silently drops messages between the two nodes in both directions, until `heal`."""
        self._cut |= {(a, b), (b, a)}

    def isolate(self, node: NodeId) -> None:
        for other in self.receivers:
            if other != node:
                self.cut(node, other)

    def heal(self) -> None:
        self._cut.clear()

    def deliver(self, message: PeerMessage) -> bool:
        receiver = self.receivers.get(message.to)
        if receiver is None:
            return False
        if (message.sender, message.to) not in self._cut and self._may_mix(message.sender, receiver):
            if sender := self.receivers.get(message.sender):
                trust.meet(receiver.core, sender.id, sender.incarnation, sender.group_id, message)
            asyncio.get_running_loop().call_soon(receiver.receive, decode(encode(message)))
        return True

    async def deliver_chunk(self, chunk: SnapshotChunk) -> SnapshotChunkReply:
        receiver = self.reached(chunk.message.sender, chunk.message.to)
        if not self._may_mix(chunk.message.sender, receiver):
            raise ConnectionError("the peer's data is of another group")
        return await receiver.snapshotter.receive(chunk)

    async def ask(self, sender: NodeId, to: NodeId, request: JoinRequest) -> JoinReply | None:
        """Sends an admission request. Returns None if the node is unreachable."""
        receiver = self.receivers.get(to)
        if receiver is None or (sender, to) in self._cut:
            return None
        known = self.receivers[sender].machine.known
        return await receiver.join_responder.answer(request, self._group_id_of(sender), known=known)

    def reached(self, sender: NodeId, to: NodeId) -> RaftNode:
        if to not in self.receivers or (sender, to) in self._cut:
            raise ConnectionError("the peer cannot be reached")
        return self.receivers[to]

    def _group_id_of(self, node: NodeId) -> str:
        return self.receivers[node].group_id if node in self.receivers else ANY_GROUP_ID

    def _may_mix(self, sender: NodeId, receiver: RaftNode) -> bool:
        return may_be_the_same(self._group_id_of(sender), receiver.group_id)

    def known_by(self, asker: NodeId, peer: NodeId) -> int | None:
        """Returns the highest log version that `peer` supports, or None if `peer` cannot reach `asker`."""
        if peer not in self.receivers or (peer, asker) in self._cut:
            return None
        return self.receivers[peer].machine.known


class MemoryTransport:
    """Implements `Transport` for one node of a `MemoryNetwork`."""

    def __init__(self, network: MemoryNetwork, node: NodeId) -> None:
        self._network = network
        self._node = node

    def send(self, message: PeerMessage) -> bool:
        return self._network.deliver(message)

    def flush(self) -> None:
        """Does nothing, because `send` does not buffer."""

    def give_up(self, peer: NodeId) -> None:
        """Does nothing, because a lost message is never sent again."""

    async def send_chunk(self, chunk: SnapshotChunk) -> SnapshotChunkReply:
        return await self._network.deliver_chunk(chunk)

    async def fetch_payloads(self, to: NodeId, group_id: str, listed):
        return await self._network.reached(self._node, to).payloads.serve(listed)

    async def change_members(self, to: NodeId, change: MemberChange) -> MemberChangeReply:
        return await self._network.reached(self._node, to).membership.change_here(change)

    async def start_transfer(self, to: NodeId, successor: NodeId):
        return self._network.reached(self._node, to).leadership.start_transfer(successor)

    async def inquire(self, to: NodeId, question: bytes, timeout_s: float | None = None) -> bytes:
        return self._network.reached(self._node, to).peers.answer_here(question)

    def arrived_bytes(self, peer: NodeId) -> int:
        """Returns 0, because each message arrives as a whole."""
        return 0

    def is_refused(self, peer: NodeId) -> bool:
        return False

    def is_backed_up(self, peer: NodeId) -> bool:
        return False

    def is_connected(self, peer: NodeId) -> bool:
        return peer in self._network.receivers

    def known_by(self, peer: NodeId) -> int | None:
        return self._network.known_by(self._node, peer)
