"""What a node still has to load after its start: its snapshot into the machine, then the log behind that.

    start ──snapshot restored──> replay ──the last entry that the disk held is applied──> loaded
      └── it votes, follows and leads from here on

Elections do not wait for the machine: what a vote promises is on the disk. So a group whose nodes were all killed has
a leader long before the first machine is whole, and each node replays what is committed at once. Where another node
has its machine, that one leads: a node that restores its own lets it campaign first.

Clients are served later still, after the node's first linearizable read (`raft.startup_read`).
"""

from collections.abc import Callable
from random import Random
from typing import Protocol

from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import NOBODY, Configuration, Index, SnapshotMeta
from mufakat_server.raft.errors import RaftError, StillLoading
from mufakat_server.raft.node_view import NodeView
from mufakat_server.raft.snapshotter import Snapshotter
from mufakat_server.raft.storage import Recovered

#: Why a node is not ready until its startup read has completed (`raft.startup_read`).
CATCHING_UP = "it has just started and is catching up with the group"


class _Node(NodeView, Protocol):
    """The members of `RaftNode` that this module uses."""

    snapshotter: Snapshotter
    is_loading: bool
    is_current: bool
    why_loading: Callable[[], RaftError | None]

    def expect(self, snapshot: SnapshotMeta) -> None: ...


def recovered_core(config: NodeConfig, recovered: Recovered, now_ms: int, random: Random) -> RaftCore:
    """The protocol, as the disk left it."""
    return RaftCore(
        config.core,
        Configuration(voters=tuple(sorted(config.voters))),
        random=Random(random.getrandbits(64)),
        now_ms=now_ms,
        hard_state=recovered.hard_state,
        snapshot=recovered.snapshot,
        entries=recovered.entries,
    )


class Loading:
    """How far a node is with what its disk held; `RaftNode.is_loading` until it holds all of it."""

    def __init__(self, node: _Node, recovered: Recovered) -> None:
        self._node = node
        self._snapshot = recovered.snapshot
        log = node.core.log
        self._first: Index = log.snapshot.index
        self._last: Index = log.last_index
        node.is_loading, node.why_loading = True, self.refusal
        if self._snapshot is not None:
            node.expect(self._snapshot)

    def begin(self) -> None:
        """The node takes part from now on."""
        if self._snapshot is not None:
            self._node.snapshotter.load(self._snapshot)
        self.look()

    def look(self) -> None:
        """End it where the machine holds all."""
        node = self._node
        # A leader may have replaced the end of the log by a shorter one.
        last = min(self._last, node.core.log.last_index)
        if node.snapshotter.restoring is None and node.applier.applied_index >= last:
            node.is_loading = False

    @property
    def hindrance(self) -> str:
        """What this node does before it can serve, and how much of that is done; empty where it does not load."""
        node = self._node
        if not node.is_loading:
            return ""
        if node.snapshotter.restoring is not None:
            return node.snapshotter.hindrance
        if node.core.log.commit_index <= node.applier.applied_index:
            # A leader has to say first which entries are committed.
            return ""
        done = (node.applier.applied_index - self._first) / max(1, self._last - self._first)
        return f"the log is being replayed: {done:.0%}"

    def refusal(self) -> StillLoading | None:
        """The error for a request that timed out because the node is starting; None if that is not the cause."""
        node = self._node
        is_catching_up = not node.is_current and node.core.state.leader != NOBODY
        cause = self.hindrance or (CATCHING_UP if is_catching_up else "")
        if not cause:
            return None
        return StillLoading(f"this node cannot serve yet ({cause}); ask another one, or try again")
