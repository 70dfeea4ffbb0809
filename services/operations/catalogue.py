"""The only list of services: which machine replicates a group, and which operations speak for it."""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.services.api.operation import Operations
from mufakat_server.services.api.table import Table
from mufakat_server.services.cache import operations as cache_operations
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.lock import operations as lock_operations
from mufakat_server.services.lock.local.absent_nodes import clear_lines
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.operations import elections, history, limits, maintenance, members, scrape, status
from mufakat_server.services.queue import operations as queue_operations
from mufakat_server.services.queue.local.leader_tasks import do_chores
from mufakat_server.services.queue.moves.operations import queue as queue_table
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.replicated.machine import (
    ReplicatedMachine,
    ServiceMachine,
    Version0Machine,
    Version0Rules,
)
from mufakat_server.services.replicated.versions import KNOWN
from mufakat_server.services.version0.cache import Version0CacheMachine
from mufakat_server.services.version0.idempotency import Version0Table, apply_once
from mufakat_server.services.version0.lock import Version0LockMachine
from mufakat_server.services.version0.queue import Version0QueueMachine


@dataclass(frozen=True, slots=True)
class Service:
    """One kind of group."""

    machine: Callable[[], ServiceMachine]
    #: The same by the rules of version 0 of the log.
    version0_machine: Callable[[], Version0Machine]
    operations: Operations
    #: Called once when a node of this kind starts, before its first entry is applied: gauges and listeners.
    attach: Callable[[NodeContext, RaftNode], None]
    #: What a node of this kind sees to as long as it runs, beside its clients' requests; None where there is nothing.
    chore: Callable[[NodeContext, RaftNode], Coroutine[Any, Any, None]] | None = None
    #: Nodes of such a group hold read leases, and answers wait for invalidations.
    has_leases: bool = False

    def replicated(self, begins: int = FIRST_VERSION, known: int = KNOWN) -> ReplicatedMachine:
        """What a node of this kind replicates; `begins` and `known` as in `ReplicatedMachine`."""
        version0 = Version0Rules(self.version0_machine, Version0Table, apply_once)
        return ReplicatedMachine(self.machine, known, version0=version0, begins=begins)


SERVICES: dict[str, Service] = {
    "lock": Service(
        LockMachine, Version0LockMachine, lock_operations.lock, lock_operations.attach, clear_lines
    ),
    "queue": Service(QueueMachine, Version0QueueMachine, queue_table, queue_operations.attach, do_chores),
    "cache": Service(
        CacheMachine, Version0CacheMachine, cache_operations.cache, cache_operations.attach, has_leases=True
    ),
}

#: Everything that can be asked of a node, whatever it carries.
OPERATIONS = Table(
    [
        *status.operations,
        *scrape.operations,
        *elections.operations,
        *history.operations,
        *members.operations,
        *maintenance.operations,
        *limits.operations,
        *(each for service in SERVICES.values() for each in service.operations),
    ]
)
