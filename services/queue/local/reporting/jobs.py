"""Measures records, waiting final messages and batches, and decides which batches lack progress."""

from collections.abc import Collection, Iterator
from itertools import islice

from mufakat_server.common.telemetry.metric_families import CounterFamily, GaugeFamily
from mufakat_server.common.telemetry.metrics import Metrics, Sample

from ...replicated.inspection.queries import seconds_since
from ...replicated.model.messages import DELAYED, UNFINISHED
from ...replicated.storage.batches import Batch
from ...replicated.storage.store import QueueStore

#: The number of unfinished members that stand for all those of their batch.
MEMBERS_CHECKED_MAX = 10
#: Maximum number of batches that one scrape looks at.
BATCHES_CHECKED_MAX = 1_000


def job_samples(metrics: Metrics, store: QueueStore, named: Collection[str], other: str) -> Iterator[Sample]:
    """Yields the samples of those `named` queues that have any, and the sum of all other queues as `other`."""
    families: tuple[GaugeFamily | CounterFamily, ...] = (
        metrics.mufakat_queue_records,
        metrics.mufakat_queue_record_bytes,
        metrics.mufakat_queue_waiting_finals,
        metrics.mufakat_queue_results_missing_total,
    )
    labelled, sums = set(named), {other: [0] * len(families)}
    for queue in store.queues.values():
        if queue.records or queue.waiting or queue.counters.results_missing:
            row = sums.setdefault(queue.name if queue.name in labelled else other, [0] * len(families))
            numbers = queue.records, queue.record_bytes, queue.waiting, queue.counters.results_missing
            for index, number in enumerate(numbers):
                row[index] += number
    for label, row in sums.items():
        for family, number in zip(families, row, strict=True):
            yield family, (label,), number
    yield metrics.mufakat_queue_pending_batches, (), len(store.batches.pending)


def longest_idle_s(store: QueueStore, now_ms: int) -> float:
    """Returns the highest idle time among the pending batches that could make progress, or 0."""
    for batch_id in islice(store.batches.pending, BATCHES_CHECKED_MAX):
        if not is_deferred(store, batch := store.batches[batch_id]):
            return seconds_since(batch.active_ms, now_ms) or 0
    return 0


def is_deferred(store: QueueStore, batch: Batch) -> bool:
    """Returns True if the batch waits only for delayed jobs, or for child batches that are pending themselves."""
    place = batch.final_count - 1
    for _ in range(min(batch.unfinished, MEMBERS_CHECKED_MAX)):
        place = batch.outcomes.index(UNFINISHED, place + 1)
        if (member_id := batch.ids[place]) < 0:
            if -member_id not in store.batches.pending:
                return False
        elif store.messages[member_id].state != DELAYED:
            return False
    return batch.unfinished > 0
