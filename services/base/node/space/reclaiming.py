"""Returns the memory that a node no longer needs to the system. DESIGN.md explains what would keep it."""

import gc
import sys
from collections.abc import Mapping

from mufakat_server.common.clock import Clock
from mufakat_server.common.system.memory import release_free_memory
from mufakat_server.common.timers import PAUSE_FACTOR, Chore
from mufakat_server.services.base.replicated.replica import HostedReplica

#: The shortest intervals between two releases of free pages, and between two full garbage collections.
RELEASE_MS, COLLECTION_MS = 10_000, 120_000
#: A release is *useful* once the states and the logs have lost this many bytes. It may then take 1% of the time.
FREED_BYTES_MIN, USEFUL_PAUSE_FACTOR = 16 << 20, 100
#: A release takes time for each gap between the data. So a large process waits until little data is left.
LARGE_PROCESS_BYTES, LITTLE_DATA_BYTES = 1 << 30, 128 << 20
#: With more small objects, a full collection could delay the heartbeats. Python's own schedule then applies.
COLLECTED_OBJECTS_MAX = 3_000_000
#: A group drops its log after its state has lost this many bytes, and at least half of its size.
SHRUNK_BYTES_MIN = 16 << 20
#: The size of a state is sampled at this interval. It has stopped shrinking if it has lost fewer bytes than this.
SAMPLE_MS, SHRINKING_BYTES_MIN = 30_000, 256 << 10


class Shrinkage:
    """Follows the size of one group's state."""

    def __init__(self) -> None:
        #: The largest size since the last large decrease, and since the last sample.
        self._peak_bytes = self._recent_bytes = 0
        self._sample_due_ms = 0

    def has_ended(self, size: int, now_ms: int) -> bool:
        """Takes a measurement. Returns True once after each large decrease."""
        self._peak_bytes, self._recent_bytes = max(self._peak_bytes, size), max(self._recent_bytes, size)
        if now_ms < self._sample_due_ms:
            return False
        is_shrinking = self._recent_bytes - size >= SHRINKING_BYTES_MIN
        self._recent_bytes, self._sample_due_ms = size, now_ms + SAMPLE_MS
        if is_shrinking or self._peak_bytes - size < max(size, SHRUNK_BYTES_MIN):
            return False
        self._peak_bytes = size
        return True


class Reclaimer:
    def __init__(self, nodes: Mapping[str, HostedReplica], clock_ms: Clock) -> None:
        self._nodes, self._clock_ms = nodes, clock_ms
        self._shrinkages = {group: Shrinkage() for group in nodes}
        self._collection = Chore(_collect, COLLECTION_MS, clock_ms)
        self._release = Chore(self._release_pages, RELEASE_MS, clock_ms)
        #: The size of the states and the logs in memory, and its maximum since the last release.
        self._used_bytes = self._peak_bytes = 0

    def update(self, state_bytes: Mapping[str, int], resident_bytes: int) -> None:
        """Takes the size of each group's state, and that of the process. Call this every few seconds."""
        for group, size in state_bytes.items():
            if self._shrinkages[group].has_ended(size, self._clock_ms()):
                self._nodes[group].request_snapshot(drop_log=True)
        data_bytes = sum(state_bytes.values())
        self._used_bytes = data_bytes + sum([node.status().log_memory_bytes for node in self._nodes.values()])
        self._peak_bytes = max(self._peak_bytes, self._used_bytes)
        # The collector is disabled while a node starts, and in the simulator, whose nodes share one process.
        if is_release_quick(resident_bytes, data_bytes) and gc.isenabled():
            self._collection.run_if_due()
            is_useful = self._peak_bytes - self._used_bytes >= FREED_BYTES_MIN
            self._release.run_if_due(USEFUL_PAUSE_FACTOR if is_useful else PAUSE_FACTOR)

    def _release_pages(self) -> None:
        release_free_memory()
        self._peak_bytes = self._used_bytes


def is_release_quick(resident_bytes: int, data_bytes: int) -> bool:
    return resident_bytes <= LARGE_PROCESS_BYTES or data_bytes <= LITTLE_DATA_BYTES


def _collect() -> None:
    if sys.getallocatedblocks() <= COLLECTED_OBJECTS_MAX:
        gc.collect()
