"""Gives typed access to this node's replica of the queue group."""

from mufakat_server.raft.capabilities import FullReplica
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.replica import Replica

from .replicated.features import Features
from .replicated.machine import QueueMachine
from .replicated.storage.store import QueueStore

QueueReplica = FullReplica[ReplicatedMachine[QueueMachine]]


def store_of(node: Replica[QueueMachine]) -> QueueStore:
    """Returns the queue store of a node. Do not cache the result: installing a snapshot replaces the store."""
    return node.machine.inner.store


def features_of(node: Replica[QueueMachine]) -> Features:
    """Like `store_of`, for the moves, schedules and sweeps."""
    return node.machine.inner.features
