"""Announces short disks with `ReportDisk` entries while the group may have a member of the previous release.

These entries change no replicated state: each node only notes them here. From `REPORTS_SINCE` on, the members'
reports replace them (`services.base.node.space`).
"""

from contextlib import suppress

from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.base.replicated.versions import REPORTS_SINCE

from ..replicated.commands import ReportDisk
from ..replicated.events import DISK_TOPIC, DiskEvent
from ..replicated.machine import QueueMachine

#: A node repeats its report this often. A report expires, because its node may have stopped.
REPORT_AGAIN_MS, REPORT_VALID_MS = 2_000, 15_000


class DiskGuard:
    def __init__(self, context: NodeContext, node: Replica[QueueMachine]) -> None:
        self._context = context
        self._node = node
        #: The cluster time of the last report of each node with a short disk. Usually empty.
        self.reports: dict[str, int] = {}
        #: What this node must announce.
        self._is_short = False
        self._is_reporting = False
        node.subscribe(DISK_TOPIC, self._on_report)

    def short_node(self) -> str | None:
        """Returns the id of a node whose disk is short, or None."""
        if self.reports:
            oldest_ms = self._node.cluster_time_ms() - REPORT_VALID_MS
            self.reports = {node: time_ms for node, time_ms in self.reports.items() if time_ms > oldest_ms}
        return min(self.reports, default=None)

    def on_measured(self, is_short: bool) -> None:
        self._is_short = is_short and self._node.machine.version < REPORTS_SINCE
        if self._is_report_due() and not self._is_reporting:
            self._is_reporting = True
            self._context.background.start("report the disk space", self._report())

    def _is_report_due(self) -> bool:
        reported_ms = self.reports.get(self._context.node_id)
        if reported_ms is None:
            return self._is_short
        return not self._is_short or self._node.cluster_time_ms() - reported_ms >= REPORT_AGAIN_MS

    async def _report(self) -> None:
        try:
            # After a failure, the next measurement tries again.
            with suppress(RaftError):
                await propose(self._node, ReportDisk(self._context.node_id, self._is_short), is_cleanup=True)
        finally:
            self._is_reporting = False

    def _on_report(self, event: DiskEvent) -> None:
        node, is_short, time_ms = event
        if is_short:
            self.reports[node] = time_ms
        else:
            self.reports.pop(node, None)
