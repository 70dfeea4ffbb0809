"""Finds the worst of the queues that have no label of their own, and reports them in the `mufakat_worst_*` metrics.

These metrics are separate from the ordinary ones, because a queue cannot enter or leave `other` without harm. Its
counters would move with it, and Prometheus would take that for a reset or for new dead letters.

Each sample is a gauge that an alert can use without a join. So the nodes need not list exactly the same queues.

The state has no time of a queue's last delivery, dead letter or skipped run. A node learns these times by comparing
the replicated counters of two scrapes. It reports only what it has seen, so a restart causes no alert.

A queue can still get or lose a label, for example when an earlier queue is deleted. So the node also follows the
counters of the labelled queues. It reports their increases only if Prometheus had no series to see them in.
"""

from collections.abc import Iterator, Mapping, Sequence
from heapq import nlargest
from typing import NamedTuple

from mufakat_server.common.telemetry.metric_families import GaugeFamily
from mufakat_server.common.telemetry.metrics import Metrics, Sample
from mufakat_server.common.yielding import in_slices

from ...replicated.delivery import views
from ...replicated.delivery.views import LimitName
from ...replicated.indexes.queue import Queue
from ...replicated.inspection import queries
from ...replicated.storage.store import QueueStore

#: Maximum number of queues in each metric.
WORST_QUEUES_MAX = 10
#: A queue replaces a listed one only with this many messages, or this age. Healthy queues thus create no new series.
NOTABLE_MESSAGES = 10
NOTABLE_SECONDS = 60
#: How long a dead letter and a skipped run count as new. The alerts use the same times for labelled queues.
DEAD_LETTER_NEW_MS = 900_000
SKIPPED_RUN_NEW_MS = 3_600_000
#: Number of queues in one slice of the scan.
SLICE_SIZE = 100


class Ranking:
    """The listed queues of one metric. Each scan adds the worst unlisted queue if there is room or it is notable.

    Only the first scan adds more than one queue, because Prometheus stores a new series for each.
    """

    def __init__(self, family: GaugeFamily, notable: float) -> None:
        self.family = family
        self._notable = notable
        self.listed: dict[str, float] = {}

    def update(self, values: Mapping[str, float], added_max: int) -> None:
        """`values` has the `candidates` among all queues."""
        listed = self.listed = {name: values[name] for name in self.listed if name in values}
        for name in nlargest(added_max, (name for name in values if name not in listed), values.__getitem__):
            if len(listed) >= WORST_QUEUES_MAX:
                best = min(listed, key=listed.__getitem__)
                if values[name] < self._notable or values[name] <= listed[best]:
                    return
                del listed[best]
            listed[name] = values[name]

    def candidates(self, values: Mapping[str, float]) -> dict[str, float]:
        """Returns the listed queues, and the worst of those whose value is above 0."""
        worst = sorted(filter(values.__getitem__, values), key=values.__getitem__, reverse=True)[:WORST_QUEUES_MAX]
        return {name: values[name] for name in (*self.listed, *worst) if name in values}


class Rise(NamedTuple):
    """What the scans have seen of a counter."""

    total: int = 0
    #: The increase since the counter last stood still for a whole window.
    recent: int = 0
    #: The time of the scan that saw the last increase.
    seen_ms: int = 0

    def followed_by(self, total: int, now_ms: int, window_ms: int) -> Rise:
        if total < self.total:
            # The counter belongs to a new queue with the same name.
            return Rise(total, total, now_ms)
        recent = self.recent if now_ms - self.seen_ms <= window_ms else 0
        if total > self.total:
            return Rise(total, recent + total - self.total, now_ms)
        return self if recent == self.recent else Rise(total)


_NEVER = Rise()


class Seen:
    """What one scan leaves for the next. Each scan has a new one, so a deleted queue leaves nothing behind."""

    def __init__(self, now_ms: int) -> None:
        self.now_ms = now_ms
        #: For each queue that has a message to deliver and none in flight: its number of deliveries, and since when.
        self.unread: dict[str, tuple[int, int]] = {}
        #: These two have only the counters above 0.
        self.dead_letters: dict[str, Rise] = {}
        self.skipped_runs: dict[str, Rise] = {}
        #: For each labelled queue: the time of the first scan that found it with its label.
        self.labelled_ms: dict[str, int] = {}
        #: The limit of each candidate for the ranking of limited queues.
        self.limits: dict[str, LimitName] = {}


class WorstQueues:
    def __init__(self, metrics: Metrics) -> None:
        self._oldest = Ranking(metrics.mufakat_worst_queue_oldest_seconds, NOTABLE_SECONDS)
        self._new_dead_letters = Ranking(metrics.mufakat_worst_queue_new_dead_letters, 1)
        self._blocked = Ranking(metrics.mufakat_worst_queue_blocked_seconds, NOTABLE_SECONDS)
        #: In the order of the values of `_measure`.
        self._rankings = (
            Ranking(metrics.mufakat_worst_queue_depth, NOTABLE_MESSAGES),
            Ranking(metrics.mufakat_worst_queue_in_flight, NOTABLE_MESSAGES),
            Ranking(metrics.mufakat_worst_queue_dead_letters, 1),
            self._new_dead_letters,
            self._oldest,
            Ranking(metrics.mufakat_worst_queue_running_seconds, NOTABLE_SECONDS),
            Ranking(metrics.mufakat_worst_queue_unread_seconds, NOTABLE_SECONDS),
            self._blocked,
        )
        self._limited = Ranking(metrics.mufakat_worst_queue_limited_seconds, NOTABLE_SECONDS)
        self._seen: Seen | None = None
        #: The age of the oldest ready message at the last scan.
        self.oldest_s = 0.0

    async def scan(
        self, store: QueueStore, queues: Sequence[Queue], now_ms: int, labelled: Sequence[Queue] = ()
    ) -> None:
        """Ranks `queues`, in slices. Only one scan may run at a time. A cancelled scan changes nothing."""
        before, seen = self._seen, Seen(now_ms)
        if before is not None and now_ms - before.now_ms > DEAD_LETTER_NEW_MS:
            # After such a gap, an increase may be old.
            before = None
        found: dict[Ranking, dict[str, float]] = {each: {} for each in (*self._rankings, self._limited)}
        self._follow_labelled(store, labelled, before, seen, found)
        async for begin in in_slices(range(0, len(queues), SLICE_SIZE)):
            part = queues[begin : begin + SLICE_SIZE]
            names = [queue.name for queue in part]
            columns = zip(*(_measure(store, queue, before, seen) for queue in part), strict=True)
            measured = dict(
                zip(self._rankings, (dict(zip(names, each, strict=True)) for each in columns), strict=True)
            )
            measured[self._limited] = self._limited_ages(store, measured[self._oldest], found[self._limited], seen)
            for ranking, values in measured.items():
                found[ranking] = ranking.candidates(found[ranking] | values)
        for ranking, values in found.items():
            ranking.update(values, WORST_QUEUES_MAX if before is None else 1)
        self._seen = seen
        self.oldest_s = max(found[self._oldest].values(), default=0)

    def samples(self) -> Iterator[Sample]:
        for ranking in self._rankings:
            for name, value in ranking.listed.items():
                yield ranking.family, (name,), value
        if self._seen is not None:
            for name, value in self._limited.listed.items():
                yield self._limited.family, (name, self._seen.limits[name]), value

    def _follow_labelled(
        self,
        store: QueueStore,
        labelled: Sequence[Queue],
        before: Seen | None,
        seen: Seen,
        found: Mapping[Ranking, dict[str, float]],
    ) -> None:
        """Records the counters of the labelled queues in `seen`. Adds a queue to `found` if its counter's last
        increase came before its label."""
        for queue in labelled:
            name = queue.name
            since_ms = seen.now_ms if before is None else before.labelled_ms.get(name, seen.now_ms)
            seen.labelled_ms[name] = since_ms
            if queue.counters.dead_lettered or queue.counters.skipped_runs:
                values = dict(zip(self._rankings, _measure(store, queue, before, seen), strict=True))
                for ranking, rises in (self._new_dead_letters, seen.dead_letters), (self._blocked, seen.skipped_runs):
                    if values[ranking] and rises[name].seen_ms <= since_ms:
                        found[ranking][name] = values[ranking]

    def _limited_ages(
        self, store: QueueStore, oldest_s: Mapping[str, float], found: Mapping[str, float], seen: Seen
    ) -> dict[str, float]:
        """Returns the ages of the limited queues of a slice. Finding a limit is slow, so this skips the queues that
        cannot enter the ranking. It also omits a short wait, which is normal, and a pause, which causes no alert."""
        ages: dict[str, float] = {}
        floor_s = min(found.values()) if len(found) >= WORST_QUEUES_MAX else 0
        old = [name for name, age_s in oldest_s.items() if age_s >= NOTABLE_SECONDS]
        for name in sorted(old, key=oldest_s.__getitem__, reverse=True):
            if name in self._limited.listed or (len(ages) < WORST_QUEUES_MAX and oldest_s[name] > floor_s):
                queue = store.queues.get(name)
                if queue is not None and not queue.settings.paused and (limit := limit_of(store, queue, seen.now_ms)):
                    ages[name], seen.limits[name] = oldest_s[name], limit
        return ages


def limit_of(store: QueueStore, queue: Queue, now_ms: int) -> LimitName | None:
    """Like `limited_by`, but the order within a message group counts only in a queue that has limits.

    A stuck group of an ordinary queue is a fault of its consumers, which the alerts must not excuse.
    """
    if not views.may_be_closed(store.dispatcher, queue):
        return None
    limit = queries.limited_by(store, queue, now_ms)
    return None if limit == "group_concurrency" and not _has_limits(queue) else limit


def _has_limits(queue: Queue) -> bool:
    settings = queue.settings
    is_set = (
        settings.concurrency or settings.per_second or settings.group_per_second or settings.group_concurrency != 1
    )
    return bool(is_set or views.has_exceptions(queue))


def _measure(store: QueueStore, queue: Queue, before: Seen | None, seen: Seen) -> tuple[float, ...]:
    """Returns the queue's value for each ranking, and records its counters in `seen`."""
    name, counters, now_ms = queue.name, queue.counters, seen.now_ms
    oldest_s = running_s = unread_s = blocked_s = 0.0
    new_dead_letters = 0
    if queue.ready:
        oldest_s = queries.oldest_ready_s(store, name, now_ms)
    if queue.in_flight:
        running_s = queries.oldest_running_s(queue, now_ms) or 0
    elif queries.deliverable(store, name):
        # No consumer waits at any node, because it would get the message.
        unread = None if before is None else before.unread.get(name)
        if unread is None or unread[0] != counters.delivered:
            unread = counters.delivered, now_ms
        seen.unread[name] = unread
        unread_s = min(oldest_s, max(0, now_ms - unread[1]) / 1000) if counters.delivered else oldest_s
    if total := counters.dead_lettered:
        rise = Rise(total) if before is None else before.dead_letters.get(name, _NEVER)
        rise = seen.dead_letters[name] = rise.followed_by(total, now_ms, DEAD_LETTER_NEW_MS)
        new_dead_letters = rise.recent
    if total := counters.skipped_runs:
        rise = Rise(total) if before is None else before.skipped_runs.get(name, _NEVER)
        rise = seen.skipped_runs[name] = rise.followed_by(total, now_ms, SKIPPED_RUN_NEW_MS)
        blocked_s = max(oldest_s, running_s) if rise.recent else 0
    dead_letters = queries.dead_letters(store, queue)
    return queue.ready, len(queue.in_flight), dead_letters, new_dead_letters, oldest_s, running_s, unread_s, blocked_s
