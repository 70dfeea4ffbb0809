"""Detects that a disk of the queue group is nearly full, so that sends stop while consumers can still drain.

Each node keeps a *margin* of free space. Its disk is *short* while less than that is free. Every voter stores every
message, so one short disk stops the sends at all nodes. A voter announces a short disk with `ReportDisk` entries.
They change no replicated state: each node only notes them here, and decides before it proposes a send.
"""

from contextlib import suppress

from mufakat_server.common.system.disk_space import CHECK_SECONDS, DiskSpace
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.commands import ReportDisk
from ..replicated.events import DISK_TOPIC, DiskEvent
from ..replicated.machine import QueueMachine

#: The margin without the next snapshot: 192 MiB of log, 16 MiB for a compaction, and 48 MiB for the sends that arrive
#: until all nodes know of the short disk. The existing log counts towards its part, because consuming cannot free it.
MARGIN_BYTES = 256 << 20
LOG_PERCENT = 75
#: On a small volume, that part of the margin is at most the volume's size divided by this number.
MARGIN_DIVISOR = 4
#: The disk is checked again before sends at this rate could reach the margin, but not sooner than the minimum.
FILL_BYTES_PER_S, CHECK_SECONDS_MIN = 128 << 20, 0.25
#: A node with a short disk takes a snapshot this often, if it needs at most the free space divided by this number.
#: Without sends, the log hardly grows, so consumed messages would otherwise stay in the old snapshots.
SNAPSHOT_AGAIN_MS, SNAPSHOT_DIVISOR = 10_000, 4
#: A node repeats its report this often. A report expires, because its node may have stopped.
REPORT_AGAIN_MS, REPORT_VALID_MS = 2_000, 15_000

logger = get_logger("services.queue.node.disk_guard")


class DiskGuard:
    def __init__(self, context: NodeContext, node: Replica[QueueMachine]) -> None:
        self._context = context
        self._node = node
        #: The cluster time of the last report of each node with a short disk. Usually empty.
        self.reports: dict[str, int] = {}
        self._is_short = False
        self._is_reporting = False
        self._snapshot_due_ms = 0
        node.subscribe(DISK_TOPIC, self._on_report)

    def short_node(self) -> str | None:
        """Returns the id of a node whose disk is short, or None."""
        if self.reports:
            oldest_ms = self._node.cluster_time_ms() - REPORT_VALID_MS
            self.reports = {node: time_ms for node, time_ms in self.reports.items() if time_ms > oldest_ms}
        return min(self.reports, default=None)

    def on_space(self, space: DiskSpace) -> float:
        """Handles a measurement of this node's disk. Returns the seconds until the next one is needed."""
        context, node = self._context, self._node
        # If a disk is full without warning, its node rejects all writes, and the other nodes continue without it.
        is_full = not space.free_bytes and not self._is_short
        if is_full or node.machine.version < ReportDisk.SINCE or not node.machine.has_state:
            return CHECK_SECONDS
        base, snapshot_bytes = min(MARGIN_BYTES, space.total_bytes // MARGIN_DIVISOR), self._snapshot_bytes()
        margin = base - min(node.status().log_bytes, base * LOG_PERCENT // 100) + snapshot_bytes
        context.disk_margin_bytes = margin
        is_short = space.free_bytes < margin and context.node_id in node.configuration.voters
        if is_short and not self._is_short:
            logger.warning("the disk is nearly full, so sends are rejected", free=space.free_bytes, margin=margin)
        self._is_short = is_short
        if is_short and snapshot_bytes <= space.free_bytes // SNAPSHOT_DIVISOR:
            self._request_snapshot()
        if self._is_report_due() and not self._is_reporting:
            self._is_reporting = True
            context.background.start("report the disk space", self._report())
        return max(abs(space.free_bytes - margin) / FILL_BYTES_PER_S, CHECK_SECONDS_MIN)

    def _request_snapshot(self) -> None:
        if (now_ms := self._node.now_ms()) >= self._snapshot_due_ms:
            self._snapshot_due_ms = now_ms + SNAPSHOT_AGAIN_MS
            self._node.request_snapshot()

    def _snapshot_bytes(self) -> int:
        """Returns an upper bound for the bytes that the next snapshot writes, including its new payload files."""
        store, keys = self._node.machine.inner.store, self._node.machine.idempotency
        others = store.dedup_bytes + store.label_bytes + store.schedules.bytes + keys.bytes + keys.archive.bytes
        unwritten = max(0, store.large_bytes + store.popped.bytes - self._node.stored_payload_bytes())
        return store.bytes - store.large_bytes + others + unwritten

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
