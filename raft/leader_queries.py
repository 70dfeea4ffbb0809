"""What only the leader's service knows, asked at any node of the group.

The rule of this file: it is for showing, not for deciding. The leader answers from its memory, without a log entry
and without a round: it led by its own knowledge when it answered, and no more is promised.
"""

from collections.abc import Callable

from mufakat_server.raft.core.types import NOBODY, Role
from mufakat_server.raft.node_view import NodeView
from mufakat_server.raft.peer_messages import Transport


class LeaderQueries:
    """The questions of one node's service to the service of the leader."""

    def __init__(self, node: NodeView, transport: Transport) -> None:
        self._node = node
        self._transport = transport
        #: The service's own answer where this node leads; empty where it has none.
        self.answer: Callable[[bytes], bytes] = lambda question: b""

    async def ask(self, question: bytes) -> bytes:
        """The answer of whoever leads; empty where nobody is known to, or none came."""
        leader = self._node.core.state.leader
        if leader == self._node.id:
            return self.answer_here(question)
        if leader == NOBODY:
            return b""
        try:
            return await self._transport.inquire(leader, question)
        except (ConnectionError, TimeoutError):
            return b""

    def answer_here(self, question: bytes) -> bytes:
        """For the transport: a question arrived. Empty where this node does not lead."""
        return self.answer(question) if self._node.core.state.role is Role.LEADER else b""
