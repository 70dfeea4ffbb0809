"""Lets any node of a group query information that only the service on the leader has.

Use the replies only for display, never for decisions. The leader replies from memory, without a log entry or a
quorum check. The only guarantee is that the node believed it was the leader when it replied.
"""

from collections.abc import Callable

from mufakat_server.raft.core.types import NO_NODE, Role
from mufakat_server.raft.node_view import NodeView
from mufakat_server.raft.peer_messages import Transport


class LeaderQueries:
    """Sends queries from this node's service to the same service on the leader."""

    def __init__(self, node: NodeView, transport: Transport) -> None:
        self._node = node
        self._transport = transport
        #: The service's handler, called when this node is the leader. Returns empty bytes if it has no reply.
        self.answer: Callable[[bytes], bytes] = lambda question: b""

    async def ask(self, question: bytes) -> bytes:
        """Returns the leader's reply, or empty bytes if no leader is known or no reply arrived."""
        leader = self._node.core.state.leader
        if leader == self._node.id:
            return self.answer_here(question)
        if leader == NO_NODE:
            return b""
        try:
            return await self._transport.inquire(leader, question)
        except (ConnectionError, TimeoutError):
            return b""

    def answer_here(self, question: bytes) -> bytes:
        """Handles a query at this node. Returns empty bytes if this node is not the leader."""
        return self.answer(question) if self._node.core.state.role is Role.LEADER else b""
