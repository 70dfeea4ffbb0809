"""Finds the queue that an error about a full cluster names."""

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.replica import Replica

from ..replica import store_of
from ..replicated.admission.totals import largest_queue
from ..replicated.machine import QueueMachine

#: The search for the largest queue visits all queues, so its result is reused for this long.
LARGEST_VALID_MS = 5_000


class LargestQueues:
    """Remembers which queue uses most of each limit for all messages."""

    def __init__(self, context: NodeContext, node: Replica[QueueMachine]) -> None:
        self._clock_ms = context.environment.clock_ms
        self._node = node
        #: Limit -> the name of the queue, and the time of the search.
        self._found: dict[str, tuple[str | None, int]] = {}

    def of(self, limit: str) -> str | None:
        now_ms, found = self._clock_ms(), self._found.get(limit)
        if found is None or now_ms - found[1] >= LARGEST_VALID_MS:
            found = self._found[limit] = largest_queue(store_of(self._node), limit), now_ms
        return found[0]
