"""Records the recent history of individual queues, for the charts in the web UI."""

from itertools import islice

from mufakat_server.common.telemetry.item_history import ItemHistory
from mufakat_server.services.base.replicated.replica import Replica

from ...replicated.inspection.queries import dead_letters
from ...replicated.machine import QueueMachine
from ...replicated.storage.store import QueueStore

#: This many queues are always recorded: the oldest, so that the selection is stable. Others are recorded on request.
QUEUES_RECORDED_MAX = 200

_GAUGES = ("ready", "in_flight", "delayed", "dead")
_COUNTERS = ("enqueued_per_s", "delivered_per_s", "acknowledged_per_s")


class QueueHistory(ItemHistory):
    def __init__(self, node: Replica[QueueMachine]) -> None:
        super().__init__(
            _GAUGES,
            _COUNTERS,
            self._measure,
            is_current=lambda: node.is_current,
            selected=lambda: islice(self._store.queues, QUEUES_RECORDED_MAX),
        )
        self._node = node

    @property
    def _store(self) -> QueueStore:
        return self._node.machine.inner.store

    def _measure(self, name: str) -> tuple[int, ...]:
        queue = self._store.queues.get(name)
        if queue is None:
            return (0,) * (len(_GAUGES) + len(_COUNTERS))
        totals = queue.counters
        counts = queue.ready, len(queue.in_flight), len(queue.delayed), dead_letters(self._store, queue)
        return *counts, totals.enqueued, totals.delivered, totals.acknowledged
