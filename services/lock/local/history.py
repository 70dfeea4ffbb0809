"""Records the recent numbers of holders and waiters of individual locks, for the charts of the web page."""

from mufakat_server.common.telemetry.item_history import ItemHistory
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.machine import LockMachine


class LockHistory(ItemHistory):
    def __init__(self, node: Replica[LockMachine]) -> None:
        super().__init__(("holders", "waiting"), (), self._measure, is_current=lambda: node.is_current)
        self._node = node

    def _measure(self, key: str) -> tuple[int, int]:
        machine = self._node.machine.inner
        holders = sum(row["holder_count"] for row in machine.summaries([key]))
        # The query above omits a lock without holders. Such a lock can still have waiters, so count them separately.
        return holders, dict(machine.wait_list_lengths(key, "", 1)).get(key, 0)
