"""Holds the state that the lock service has on one node. This state is not replicated."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from mufakat_server.services.base.node.context import NodeContext

from .history import LockHistory
from .recent_deadlocks import Deadlocks
from .waiting import LockWaits
from .watching import LockWatches


@dataclass(frozen=True, slots=True)
class LocalLocks:
    waits: LockWaits
    deadlocks: Deadlocks
    watches: LockWatches
    history: LockHistory


#: Only for a node that runs the lock service (`LocalServices`).
local_locks: Callable[[NodeContext], LocalLocks] = attrgetter("services.lock")
