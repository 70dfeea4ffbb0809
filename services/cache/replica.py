"""Gives typed access to this node's replica of the cache group."""

from typing import Protocol

from mufakat_server.raft.capabilities import LeaderReplica, LeaseReplica
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.machine import ReplicatedMachine

from . import GROUP
from .replicated.machine import CacheMachine


class CacheReplica(
    LeaseReplica[ReplicatedMachine[CacheMachine]], LeaderReplica[ReplicatedMachine[CacheMachine]], Protocol
):
    """The cache reads under leases, and its leader runs the Redis writes."""


def replica_of(context: NodeContext) -> CacheReplica:
    """Raises `ApiError` (503) if the replica's data is damaged."""
    return context.nodes[GROUP]  # type: ignore[return-value]  # the type of the table cannot depend on the group
