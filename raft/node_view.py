"""Defines `NodeView`, the interface that lets the components of a `RaftNode` use the node without importing it.
A component that needs another component extends `NodeView` in its own module."""

from collections.abc import Callable
from typing import Protocol

from .config import NodeConfig
from .core.messages import Message
from .core.raft import RaftCore
from .core.types import NodeId
from .errors import RaftError
from .hooks import ServiceHooks
from .messaging.peer_messages import PeerMessage
from .runtime.applier import Applier
from .runtime.pulse import Pulse
from .state_machine import StateMachine
from .storage.disk_limits import DiskLimits
from .storage.disk_queue import DiskQueue


class NodeView(Protocol):
    """`RaftNode` and `RaftReplica` document these members."""

    id: NodeId
    group: str
    config: NodeConfig
    core: RaftCore
    applier: Applier
    disk: DiskQueue
    disk_limits: DiskLimits
    pulse: Pulse
    service: ServiceHooks
    now_ms: Callable[[], int]
    admitted: bool
    is_current: bool
    is_loading: bool
    is_disk_full: bool
    stuck_reason: str
    closed: RaftError | None

    @property
    def machine(self) -> StateMachine: ...
    @property
    def is_member(self) -> bool: ...
    def wake(self) -> None: ...
    def fail(self, error: BaseException) -> None: ...
    def receive(self, message: PeerMessage) -> None: ...
    async def call(self, message: Message, timeout_s: float) -> Message | None: ...
    def transfer_leadership(self, to: NodeId) -> bool: ...
    def silence_ms(self, member: NodeId) -> int | None: ...
    def has_majority(self) -> bool: ...
    def why_no_leader(self) -> RaftError: ...
    def why_no_writes(self) -> RaftError | None: ...
    def connected_peers(self) -> tuple[NodeId, ...]: ...
