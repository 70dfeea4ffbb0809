"""Performs the linearizable read that a node must complete after its start, before it is ready.

The disk does not store the commit index, and the group may have committed more entries while the node was down.
Until the read completes, the state machine may have old settings and an old log version (the set of commands that
the group supports, see `raft.group.versions`). After the read, the node also waits for the lowest version at which it
serves.
"""

import asyncio
from collections.abc import Callable
from sys import maxsize

from ..core.raft import RaftCore
from ..core.types import NO_NODE
from ..events import CURRENT_TOPIC
from ..group.versions import Versions
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from .read_index import ReadIndexClient

#: Maximum time to wait for a log version above the floor. A member that the leader cannot reach may prevent it.
RAISE_WAIT_MS_MAX = 1_000


class StartupRead:
    def __init__(
        self,
        core: RaftCore,
        condition: Condition,
        applier: Applier,
        reads: ReadIndexClient,
        versions: Versions,
        wake: Callable[[], None],
    ) -> None:
        self._core = core
        self._condition = condition
        self._applier = applier
        self._reads = reads
        self._versions = versions
        self._wake = wake
        self._read: asyncio.Future[int] | None = None
        #: Since when the read is complete and the log version is at least the floor; None until then.
        self._completed_ms: int | None = None

    def advance(self, now_ms: int) -> None:
        """Starts the read, or checks whether it is done. The node calls this regularly until `is_current` is true."""
        if self._read is None and self._core.state.leader != NO_NODE:
            self._read = asyncio.get_running_loop().create_future()
            # The read fails if the node stops. Fetch the exception, or asyncio logs it as "never retrieved".
            self._read.add_done_callback(asyncio.Future.exception)
            # Use no deadline. Each retry would get a higher read index, so a lagging node might never finish in time.
            self._reads.add(self._read, give_up_ms=maxsize)
            self._wake()
        if self._read is None or not self._read.done() or self._condition.closed is not None:
            return
        self._condition.version_problem = self._versions.why_below_floor()
        if self._condition.version_problem:
            return
        if self._completed_ms is None:
            self._completed_ms = now_ms
        # If the log version is about to rise, as in a new group, wait. The old version would reject newer commands.
        if self._versions.is_about_to_rise() and now_ms < self._completed_ms + RAISE_WAIT_MS_MAX:
            return
        self._condition.is_current = True
        self._applier.announce(CURRENT_TOPIC, None)
