"""Defines `NodeView`, the interface that lets the components of a `RaftNode` use the node without importing it.
A component that needs more of the node's attributes extends `NodeView` in its own module."""

from collections.abc import Callable
from typing import Protocol

from .applier import Applier
from .core.raft import RaftCore
from .core.types import NodeId
from .errors import RaftError
from .hooks import ServiceHooks


class NodeView(Protocol):
    """`raft.node.RaftNode` documents these members."""

    id: NodeId
    group: str
    core: RaftCore
    applier: Applier
    service: ServiceHooks
    now_ms: Callable[[], int]
    admitted: bool
    closed: RaftError | None

    def wake(self) -> None: ...

    def connected_peers(self) -> tuple[NodeId, ...]: ...
