"""Provides the counters of `INFO` for one node. `CONFIG RESETSTAT` resets them without changing the metrics."""

from collections import Counter

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.replica import replica_of

from .command_metrics import CommandCounts, Totals


class Statistics:
    def __init__(self, context: NodeContext, counts: CommandCounts, clients_max: int) -> None:
        self._context = context
        self._counts = counts
        self.clients_max = clients_max
        self.accepted_connections = self.rejected_connections = 0
        self.commands_per_s = 0
        self._peak_bytes = 0
        self._started_ms = self._measured_ms = context.environment.clock_ms()
        self._measured_commands = 0
        #: The totals at the last reset.
        self._baseline: Totals = Counter()

    @property
    def uptime_s(self) -> int:
        return (self._context.environment.clock_ms() - self._started_ms) // 1000

    def peak_bytes(self) -> int:
        """Returns the highest memory usage of the cache that any call has seen since the last reset."""
        self._peak_bytes = max(self._peak_bytes, replica_of(self._context).machine.inner.store.statistics().bytes)
        return self._peak_bytes

    def measure(self) -> None:
        """Updates the command rate and the peak. The listener calls this about once a second."""
        if replica_of(self._context).machine.has_state:
            self.peak_bytes()
        now_ms, commands = self._context.environment.clock_ms(), self._counts.count()
        if now_ms > self._measured_ms:
            self.commands_per_s = round(1000 * (commands - self._measured_commands) / (now_ms - self._measured_ms))
            self._measured_ms, self._measured_commands = now_ms, commands

    def totals(self) -> Totals:
        """Returns the counters that have grown since the last reset. Those of the section `Stats` have no owner."""
        return self._since_start() - self._baseline

    def reset(self) -> None:
        self._baseline, self._peak_bytes = self._since_start(), 0

    def _since_start(self) -> Totals:
        metrics, totals = self._context.metrics, self._counts.totals()
        stored = replica_of(self._context).machine.inner.store.statistics()
        totals["total_connections_received", ""] = self.accepted_connections
        totals["rejected_connections", ""] = self.rejected_connections
        totals["keyspace_hits", ""] = int(metrics.cache_hit_total.labels().value)
        totals["keyspace_misses", ""] = int(metrics.cache_miss_total.labels().value)
        totals["expired_keys", ""], totals["evicted_keys", ""] = stored.expired, stored.evicted
        return totals
