"""Performs the linearizable read that a node must complete after its start, before it is ready.

A node cannot learn the commit index from its own disk. That index is not stored, and the group continued while the
node was down. Until the read completes, the state machine may have an old log version and old settings.
"""

import asyncio
from sys import maxsize
from typing import Protocol

from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.node_view import NodeView
from mufakat_server.raft.read_index import ReadIndexClient
from mufakat_server.raft.versions import Versions

#: Announced once, when `RaftNode.is_current` becomes true.
CURRENT_TOPIC = "raft.current"
#: Maximum time to wait for the leader to raise the log version. The leader may not reach all members.
RAISE_WAIT_MS_MAX = 1_000


class _Node(NodeView, Protocol):
    """The members of `RaftNode` that this module uses."""

    reads: ReadIndexClient
    versions: Versions
    is_current: bool


class StartupRead:
    def __init__(self, node: _Node) -> None:
        self._node = node
        self._read: asyncio.Future[None] | None = None
        #: When the read completed; None until then.
        self._completed_ms: int | None = None

    def advance(self, now_ms: int) -> None:
        """Starts the read, or checks whether it is done. Called after each turn until the node is current."""
        node = self._node
        if self._read is None and node.core.state.leader != NO_NODE:
            self._read = asyncio.get_running_loop().create_future()
            # No task awaits this future. Without the callback, asyncio logs its error when the node stops.
            self._read.add_done_callback(asyncio.Future.exception)
            # No deadline: a repeated read would get a later index, which a lagging node might never reach in time.
            node.reads.add(self._read, give_up_ms=maxsize)
            node.wake()
        if self._read is None or not self._read.done() or node.closed is not None:
            return
        if self._completed_ms is None:
            self._completed_ms = now_ms
        # A new group raises its log version right after it starts. Until then it would reject newer commands.
        if node.versions.is_about_to_rise() and now_ms < self._completed_ms + RAISE_WAIT_MS_MAX:
            return
        node.is_current = True
        node.applier.announce(CURRENT_TOPIC, None)
