"""Prometheus metrics of the queues.

Clients can create any number of queues, but the number of time series must stay limited. So only some queues get
their own label, and the rest are summed up as `other`. A scrape request can list the queues that it wants labelled.
By default the labels follow the order of first use, so that a new queue never takes the label of an existing one.
The module `worst_queues` names the worst of the rest.
"""

from collections.abc import Collection, Iterable, Iterator
from heapq import nlargest
from itertools import islice
from operator import itemgetter

from mufakat_server.common.telemetry.metric_families import CounterFamily, GaugeFamily, Row
from mufakat_server.common.telemetry.metrics import Metrics, Sample
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.room import AMPLE, DISK_ROOM, MEMORY_ROOM

from ...replica import QueueReplica, store_of
from ...replicated.admission import dead_letters
from ...replicated.admission.totals import binding_usage, largest_queue
from ...replicated.indexes.queue import Queue
from ...replicated.inspection import queries
from ...replicated.machine import QueueMachine
from ...replicated.model.limits import ROOM_IDLE_MS
from ...replicated.storage.store import QueueStore
from ..waiting import WaitLists
from .jobs import job_samples, longest_idle_s
from .worst_queues import NOTABLE_SECONDS, WORST_QUEUES_MAX, WorstQueues, limit_of

#: Number of queues that get their own label if a scrape names no queue.
QUEUE_LABELS_MAX = 100
#: The label for the sum of all other queues. A real queue that is named "other" is included in this sum.
OTHER_QUEUES = "other"
#: At most this many queues get their own delivery counter: at their first delivery, or when a scrape names them.
QUEUES_COUNTED_MAX = 1_000
#: A queue gets a series for the fullness of its dead letters from this share on.
DEAD_FULLNESS_MIN = 0.1


class Deliveries:
    """Counts the messages that this node has delivered since it started.

    The counter of a queue never decreases, even if the queue is deleted. The count for `other` is the total minus the
    counts of the labelled queues. So `other` can decrease if two scrapes ask for different queues.
    """

    def __init__(self) -> None:
        self._total = 0
        self._by_queue: dict[str, int] = {}

    def add(self, queues: Iterable[str], count: int = 1) -> None:
        """Counts `count` deliveries for each item of `queues`."""
        for queue in queues:
            self._total += count
            if queue in self._by_queue:
                self._by_queue[queue] += count
            elif len(self._by_queue) < QUEUES_COUNTED_MAX and queue != OTHER_QUEUES:
                self._by_queue[queue] = count

    def rows(self, named: Collection[str]) -> Iterator[tuple[str, int]]:
        """Yields `(queue, count)` for each queue in `named` (default: the first queues), and then for `other`."""
        self.add(named, 0)
        left = self._total
        for queue in named or islice(self._by_queue, QUEUE_LABELS_MAX):
            if queue in self._by_queue:
                yield queue, self._by_queue[queue]
                left -= self._by_queue[queue]
        yield OTHER_QUEUES, left


class QueueMetrics:
    """Answers the scrapes of one node."""

    def __init__(self, metrics: Metrics, node: QueueReplica, wait_lists: WaitLists, deliveries: Deliveries) -> None:
        self._metrics = metrics
        self._node = node
        self._wait_lists = wait_lists
        self._deliveries = deliveries
        self._worst = WorstQueues(metrics)
        self._is_scanned = False

    async def scan(self) -> None:
        node, self._is_scanned = self._node, False
        # A node that is cut off or replays its log sees no current deliveries, so every queue would seem unread.
        if node.is_current and node.leader != NO_NODE and node.machine.has_state:
            store = store_of(node)
            labelled = [each for each in islice(_used(store), QUEUE_LABELS_MAX) if each.name != OTHER_QUEUES]
            await self._worst.scan(store, unlabelled(store), node.cluster_time_ms(), labelled)
            self._is_scanned = True

    def read(self, named: Collection[str]) -> Iterator[Sample]:
        metrics, node = self._metrics, self._node
        for queue, count in self._deliveries.rows(named):
            yield metrics.mufakat_queue_delivered_total, (queue,), count
        yield metrics.mufakat_queue_silent_consumers, (), self._wait_lists.skipped
        yield metrics.mufakat_queue_unused_turns_total, (), self._wait_lists.sharing.unused_turns
        # These counters rise while a restarted node replays its log, which would look like new events.
        replayed = (
            metrics.mufakat_queue_dead_lettered_total,
            metrics.mufakat_queue_taken_total,
            metrics.mufakat_queue_results_missing_total,
        )
        store = store_of(node)
        is_full = len(store.queues) >= node.machine.limits.in_force["queues_max"]
        for sample in measure(metrics, store, self._wait_lists, named, node.cluster_time_ms(), is_full=is_full):
            if sample[0] not in replayed or node.is_current:
                yield sample
        # A node that is cut off would not see the end of a snooze, or the progress of a batch.
        if node.is_current and node.leader != NO_NODE:
            for name, seconds in _snoozed_seconds(store, node.cluster_time_ms()):
                yield metrics.mufakat_queue_snoozed_seconds, (name,), seconds
            yield metrics.mufakat_queue_batch_idle_seconds, (), longest_idle_s(store, node.cluster_time_ms())
        if self._is_scanned and not named:
            yield metrics.mufakat_queue_oldest_seconds, (OTHER_QUEUES,), self._worst.oldest_s
            yield from self._worst.samples()


def unlabelled(store: QueueStore) -> list[Queue]:
    """Returns the queues that are summed up as `other` if a scrape names no queue. Omits those that have nothing to
    report: unused queues, and idle queues that have lost their label."""
    queues = list(_used(store))
    return [queue for queue in queues[:QUEUE_LABELS_MAX] if queue.name == OTHER_QUEUES] + queues[QUEUE_LABELS_MAX:]


def _used(store: QueueStore) -> Iterator[Queue]:
    """Omits the queues that never had a message, such as those in which Celery stores bindings.

    A queue that keeps no dead letters counts from the start. Its alert depends on a counter, and Prometheus detects
    the first failure only if it has scraped that counter at 0.
    """
    return (queue for queue in store.queues.values() if queue.counters.enqueued or _keeps_no_dead_letters(queue))


def _keeps_no_dead_letters(queue: Queue) -> bool:
    settings = queue.settings
    return bool(settings.dead_letter_queue) or not (settings.max_dead and settings.max_dead_bytes)


def _labelled(store: QueueStore, is_full: bool) -> Iterator[str]:
    """At `queues_max`, the first queues may be replaced one after the other. Each would add new series to Prometheus,
    so a queue loses its label when it has been idle for half of `ROOM_IDLE_MS`."""
    first, since_ms = islice(_used(store), QUEUE_LABELS_MAX), store.time_ms - ROOM_IDLE_MS // 2
    return (each.name for each in first if not (is_full and store.idle.is_idle_since(each.name, since_ms)))


def measure(
    metrics: Metrics,
    store: QueueStore,
    wait_lists: WaitLists,
    named: Collection[str],
    now_ms: int,
    *,
    is_full: bool = False,
) -> Iterable[Sample]:
    """Yields the samples of each queue, such as its depth and its waiting consumers. `now_ms` is cluster time.
    `is_full` means that the number of queues has reached `queues_max`."""
    families: tuple[GaugeFamily | CounterFamily, ...] = (
        metrics.queue_depth,
        metrics.queue_in_flight,
        metrics.queue_dead,
        metrics.mufakat_queue_dead_letters,
        metrics.mufakat_queue_dead_lettered_total,
        metrics.mufakat_schedule_skipped_total,
        metrics.mufakat_queue_taken_total,
    )
    others = [*queries.totals(store)]
    named = [each for each in named or _labelled(store, is_full) if each != OTHER_QUEUES]
    consumers, other_consumers = wait_lists.waiting_for(named)
    for name in named:
        for index, number in enumerate(queries.counts(store, name)):
            others[index] -= number
            yield families[index], (name,), number
        yield metrics.mufakat_queue_consumers, (name,), consumers[name]
        oldest_s = queries.oldest_ready_s(store, name, now_ms)
        yield metrics.mufakat_queue_oldest_seconds, (name,), oldest_s
        if name in store.queues and (limit := limit_of(store, store.queues[name], now_ms)):
            yield metrics.mufakat_queue_limited_seconds, (name, limit), oldest_s
            yield metrics.mufakat_queue_deliverable, (name,), queries.deliverable(store, name)
    for family, number in zip(families, others, strict=True):
        yield family, (OTHER_QUEUES,), number
    yield metrics.mufakat_queue_consumers, (OTHER_QUEUES,), other_consumers
    for name, seconds in _running_seconds(store, named, now_ms).items():
        yield metrics.mufakat_queue_oldest_running_seconds, (name,), seconds
    yield from job_samples(metrics, store, named, OTHER_QUEUES)


def fullness(machine: ReplicatedMachine[QueueMachine]) -> Iterator[Row]:
    """Yields the used share of each limit for all messages, labelled with the queue that uses most of it."""
    limits, store = machine.limits, machine.inner.store
    rows = [(name, used, limits.in_force[name]) for name, used in binding_usage(store, machine.version).items()]
    if (room := limits.room) is not None:
        rows.append((MEMORY_ROOM, machine.inner.footprint().data_bytes, room.memory_bytes))
        rows.append((DISK_ROOM, store.bytes, room.disk_bytes))
    for name, used, limit in rows:
        if limit != AMPLE:
            yield (name, largest_queue(store, name) or ""), used / limit


def dead_fullness(machine: ReplicatedMachine[QueueMachine]) -> list[Row]:
    """Returns the queues whose dead letters are closest to stopping their sends, each with its nearest limit."""
    store = machine.inner.store
    rows: list[Row] = [
        ((usage.limit, queue.name), usage.ratio)
        for queue in store.queues.values()
        if (queue.dead_bytes or queue.settings.dead_letter_queue)
        and (usage := dead_letters.fullest(store, queue, machine.version))
        and usage.ratio >= DEAD_FULLNESS_MIN
    ]
    return nlargest(WORST_QUEUES_MAX, rows, itemgetter(1))


def _snoozed_seconds(store: QueueStore, now_ms: int) -> list[tuple[str, float]]:
    """Returns the queues with the highest `longest_snoozed_s`. Short snoozes create no series."""
    rows = [
        (queue.name, longest[0] / 1000)
        for queue in store.queues.values()
        if queue.snoozes is not None
        and (longest := queue.snoozes.longest(now_ms))
        and longest[0] >= NOTABLE_SECONDS * 1000
    ]
    return nlargest(WORST_QUEUES_MAX, rows, itemgetter(1))


def _running_seconds(store: QueueStore, named: Collection[str], now_ms: int) -> dict[str, float]:
    """Returns the age of the oldest delivery by label. `other` gets the maximum of its queues."""
    ages = dict.fromkeys((*named, OTHER_QUEUES), 0.0)
    for queue in store.queues.values():
        if queue.running:
            label = queue.name if queue.name in ages else OTHER_QUEUES
            ages[label] = max(ages[label], queries.oldest_running_s(queue, now_ms) or 0.0)
    return ages
