"""Gives typed access to this node's replica of the cache group."""

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.replica import Replica

from . import GROUP
from .replicated.machine import CacheMachine


def replica_of(context: NodeContext) -> Replica[CacheMachine]:
    """Raises `ApiError` (503) if the replica's data is damaged."""
    return context.nodes[GROUP]  # type: ignore[return-value]  # the type of the table cannot depend on the group
