"""Estimates how much data fits into a node's memory limit. This module does no I/O."""

from mufakat_server.common.system.memory import PROCESS_BYTES

#: The *margin* is the share of the limit that stays free for requests, logs and snapshots. On a small node, it is
#: raised to `SMALL_MARGIN_BYTES`, but not above `SMALL_MARGIN_SHARE` of the limit.
MARGIN_SHARE, SMALL_MARGIN_BYTES, SMALL_MARGIN_SHARE = 1 / 4, 96 << 20, 3 / 8
#: The memory that a counted byte of data takes: usually, and at worst.
USUAL_FACTOR, WORST_FACTOR = 1.5, 3
#: Between two snapshots, all logs together may take `limit // LOGS_DIVISOR` bytes. While memory is plentiful, each
#: log may take `unused // UNUSED_DIVISOR` bytes instead.
LOGS_DIVISOR, UNUSED_DIVISOR = 16, 8


def needed_bytes(data_bytes: int) -> int:
    """Returns the memory limit into which this much data usually fits."""
    resident = PROCESS_BYTES + USUAL_FACTOR * data_bytes
    return int(max(resident / (1 - MARGIN_SHARE), resident + SMALL_MARGIN_BYTES))


class MemoryGauge:
    """Some freed memory stays in the process, which reuses it. So the resident memory only tells when the node is
    full. The gauge remembers how much data it held then, and that much always fits again."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        margin = int(max(MARGIN_SHARE * limit_bytes, min(SMALL_MARGIN_BYTES, SMALL_MARGIN_SHARE * limit_bytes)))
        #: The data stops growing when the process has this size.
        self.full_bytes = limit_bytes - margin
        #: If the process grows beyond `peak_bytes`, the estimate was too high.
        self.peak_bytes = self._danger_bytes = limit_bytes - margin // 2
        self._unused_bytes = self.full_bytes
        #: The most data that is known to fit.
        self._fitted_bytes = 0

    def capacity(self, resident_bytes: int, live_bytes: int, reserved_bytes: int = 0) -> int:
        """Takes a measurement of the process and of its data. Returns the bytes of data that fit. `reserved_bytes` is
        the part of `live_bytes` that the data can still allocate."""
        if self._unused_bytes:
            self._fitted_bytes = max(self._fitted_bytes, live_bytes)
            self.peak_bytes = max(self._danger_bytes, resident_bytes)
        elif resident_bytes > self.peak_bytes:
            # Small objects free little memory for large ones, so the data must shrink faster than the process grows.
            self._fitted_bytes = min(self._fitted_bytes, live_bytes) - 2 * (resident_bytes - self.peak_bytes)
            self.peak_bytes = resident_bytes
        self._unused_bytes = max(0, self.full_bytes - resident_bytes - reserved_bytes)
        expected = live_bytes + int(self._unused_bytes / USUAL_FACTOR) if self._unused_bytes else 0
        # A burst of requests can fill the memory of a node with little data. That must not close it for ever.
        certain = (self.full_bytes - PROCESS_BYTES) // WORST_FACTOR
        return max(self._fitted_bytes, expected, certain)

    def log_bytes_max(self, groups: int) -> int:
        """Returns the log that each group may collect between two snapshots."""
        return max(self.limit_bytes // (LOGS_DIVISOR * groups), self._unused_bytes // UNUSED_DIVISOR)
