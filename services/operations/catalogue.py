"""The registry of services: the state machine and the operations of each group."""

from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from typing import Any

from mufakat_server.raft.capabilities import FullReplica
from mufakat_server.raft.hooks import ServiceHooks
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.services.base.api.operation import Operation
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.machine import (
    ReplicatedMachine,
    ServiceMachine,
    Version0Machine,
    Version0Rules,
)
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.cache import diagnostics, eviction_settings
from mufakat_server.services.cache import operations as cache_operations
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.compat.cache import Version0CacheMachine
from mufakat_server.services.compat.idempotency import Version0Table, apply_once
from mufakat_server.services.compat.lock import Version0LockMachine
from mufakat_server.services.compat.queue import Version0QueueMachine
from mufakat_server.services.lock import operations as lock_operations
from mufakat_server.services.lock.local.absent_nodes import drop_absent_waiters
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.queue import service as queue
from mufakat_server.services.queue.replicated.machine import QueueMachine

from . import elections, history, limits, maintenance, members, partitions, prometheus, status
from .backups import operations as backup_operations
from .connections import operations as connection_operations
from .item_history import operations as item_history_operations
from .log.operations import operations as log_operations
from .payload_check import operations as payload_check_operations
from .restores import operations as restore_operations


@dataclass(frozen=True, slots=True)
class Service:
    """One service (lock, queue or cache), which runs on its own Raft group."""

    machine: Callable[[], ServiceMachine]
    #: Creates the state machine for log version 0, the log format of the oldest release.
    version0_machine: Callable[[], Version0Machine]
    operations: Iterable[Operation]
    #: Creates the service's local parts, gauges and listeners. Called once, when the Raft node is created.
    attach: Callable[[NodeContext, FullReplica[Any]], ServiceHooks]
    #: An optional background task. It may run as long as the node does.
    chore: Callable[[NodeContext, FullReplica[Any]], Coroutine[Any, Any, None]] | None = None
    #: True if nodes cache values locally. The response to a write then waits until the old copies are invalid.
    has_leases: bool = False

    def replicated(self, begins: int = FIRST_VERSION, known: int = KNOWN) -> ReplicatedMachine:
        """Creates the state machine. `begins` is the initial log version, and `known` the highest supported one."""
        version0 = Version0Rules(self.version0_machine, Version0Table, apply_once)
        return ReplicatedMachine(self.machine, known, version0=version0, begins=begins)


SERVICES: dict[str, Service] = {
    "lock": Service(
        LockMachine, Version0LockMachine, lock_operations.lock, lock_operations.attach, drop_absent_waiters
    ),
    "queue": Service(QueueMachine, Version0QueueMachine, queue.OPERATIONS, queue.attach, queue.run_leader_tasks),
    "cache": Service(
        CacheMachine,
        Version0CacheMachine,
        cache_operations.cache,
        cache_operations.attach,
        eviction_settings.set_initial_policy,
        has_leases=True,
    ),
}

#: All operations of the API, including those of groups that a particular node does not host.
OPERATIONS = Table(
    [
        *status.operations,
        *prometheus.operations,
        *elections.operations,
        *log_operations,
        *history.operations,
        *members.operations,
        *partitions.operations,
        *maintenance.operations,
        *backup_operations,
        *restore_operations,
        *payload_check_operations,
        *limits.operations,
        *connection_operations,
        *(each for service in SERVICES.values() for each in service.operations),
        *eviction_settings.operations,
        *diagnostics.operations,
        *item_history_operations,
    ]
)
