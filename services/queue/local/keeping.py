"""Keeps the queues for which consumers wait at this node from being deleted as idle.

The state machine does not know of waiting consumers. So the node reports their queues shortly before a new queue
could replace them. That takes one log entry per `AWAITED_MS`, and none for a queue that has messages or settings.
"""

from contextlib import suppress
from itertools import batched

from mufakat_server.common.system.runtime import Background
from mufakat_server.common.yielding import in_slices
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.replicated.envelope import propose

from ..replica import QueueReplica, store_of
from ..replicated.model.commands import KeepQueues
from ..replicated.model.limits import BATCH_MAX, ROOM_IDLE_MS
from .waiting import WaitLists

#: The interval of `QueueKeeper.check`.
CHECK_MS = 10_000


class QueueKeeper:
    def __init__(self, node: QueueReplica, wait_lists: WaitLists, background: Background) -> None:
        self._node, self._wait_lists, self._background = node, wait_lists, background
        self._is_running = False

    def check(self) -> None:
        node = self._node
        if self._is_running or not (node.leader and node.machine.has_state):
            return
        since_ms = node.cluster_time_ms() - ROOM_IDLE_MS // 2
        has_idle = node.machine.version >= KeepQueues.SINCE and store_of(node).idle.oldest(1, since_ms, ())
        if has_idle and (names := self._wait_lists.names()):
            self._is_running = True
            self._background.start("keep awaited queues", self._keep(names, since_ms))

    async def _keep(self, names: list[str], since_ms: int) -> None:
        try:
            # After a failure, the next check tries again.
            with suppress(RaftError):
                async for some in in_slices(batched(names, BATCH_MAX, strict=False)):
                    idle = store_of(self._node).idle
                    if found := tuple([name for name in some if idle.is_idle_since(name, since_ms)]):
                        await propose(self._node, KeepQueues(found))
        finally:
            self._is_running = False
