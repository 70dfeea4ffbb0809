"""Matches Raft requests that arrived by POST with their replies, which travel back in the HTTP response."""

import asyncio
from collections.abc import Callable

from mufakat_server.common.system.runtime import settle

from ..core.messages import AppendEntriesReply, InstallSnapshotReply, Message, RequestVoteReply
from ..core.types import NodeId
from .peer_messages import PeerMessage


class Posts:
    def __init__(self, receive: Callable[[Message], None]) -> None:
        self._receive = receive
        #: The requests without a reply: (peer, sequence) -> future.
        self.waiting: dict[tuple[NodeId, int], asyncio.Future[Message | None]] = {}

    async def call(self, request: Message, timeout_s: float) -> Message | None:
        """Passes the request to the node. Returns the reply, or None on timeout."""
        key = (request.sender, request.sequence)
        # If a request with this key is still pending, the peer sent it before a restart. End it without a reply.
        if (earlier := self.waiting.pop(key, None)) is not None:
            settle(earlier, None)
        future = self.waiting[key] = asyncio.get_running_loop().create_future()
        self._receive(request)
        try:
            async with asyncio.timeout(timeout_s):
                reply: Message | None = await future
                return reply
        except TimeoutError:
            return None
        finally:
            if self.waiting.get(key) is future:
                del self.waiting[key]

    def take_reply(self, message: PeerMessage) -> bool:
        """Completes the request that this outgoing message answers. Returns False if no such request waits."""
        if not isinstance(message, AppendEntriesReply | RequestVoteReply | InstallSnapshotReply):
            return False
        future = self.waiting.pop((message.to, message.sequence), None)
        if future is None or future.done():
            return False
        future.set_result(message)
        return True

    def end_all(self) -> None:
        for future in self.waiting.values():
            settle(future, None)
