"""Tests the per-queue Prometheus metrics and the limit on their number of series."""

from collections.abc import Collection
from typing import Any

from mufakat_server.common.metrics import Metrics
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.local.metrics import (
    OTHER_QUEUES,
    QUEUE_LABELS_MAX,
    QUEUES_COUNTED_MAX,
    Deliveries,
    measure,
)
from mufakat_server.services.queue.local.waiting import WaitLists
from mufakat_server.services.queue.replicated.commands import Delete, Dequeue, Enqueue
from mufakat_server.services.queue.replicated.machine import QueueMachine


class IdleNode:
    """A stub node without waiting consumers."""

    def subscribe(self, topic: str, callback: Any) -> Any:
        return lambda: None


class Queues:
    """A queue state machine with a helper that collects its metrics."""

    def __init__(self, count: int = 0) -> None:
        self.machine = QueueMachine()
        self.time_ms = 1_000_000
        for number in range(count):
            self(Enqueue(f"queue {number}", b"1", 0, 0, 0))

    def __call__(self, command: Any) -> dict[str, Any]:
        return self.machine.apply(ApplyContext(1, self.time_ms), command)

    def measured(self, *named: str) -> dict[str, dict[str, float]]:
        """Returns the metric values by metric name and queue name."""
        found: dict[str, dict[str, float]] = {}
        wait_lists = WaitLists(IdleNode())
        for family, (queue,), number in measure(Metrics(), self.machine.store, wait_lists, named, self.time_ms):
            found.setdefault(family.name, {})[queue] = number
        return found


def test_queues_over_the_label_limit_are_aggregated() -> None:
    """Clients choose the queue names, so the number of series needs a limit."""
    depth = Queues(QUEUE_LABELS_MAX + 7).measured()["queue_depth"]

    assert len(depth) == QUEUE_LABELS_MAX + 1
    assert depth[OTHER_QUEUES] == 7


def test_only_queues_named_in_the_scrape_get_labels() -> None:
    """An operator can monitor any two of ten thousand queues and gets labels for only these two."""
    queues = Queues(QUEUE_LABELS_MAX + 7)
    queues(Dequeue("queue 105"))

    found = queues.measured("queue 105", "queue 1", "no such")

    assert found["queue_depth"] == {"queue 105": 0, "queue 1": 1, "no such": 0, OTHER_QUEUES: 105}
    assert found["queue_in_flight"] == {"queue 105": 1, "queue 1": 0, "no such": 0, OTHER_QUEUES: 0}


def test_queue_keeps_its_label_while_it_exists() -> None:
    """A newer queue gets a label only when one becomes free."""
    queues = Queues(QUEUE_LABELS_MAX + 1)
    before = queues.measured()["queue_depth"].keys()

    queues(Delete("queue 3", True))
    after = queues.measured()["queue_depth"].keys()

    assert before - after == {"queue 3"}
    assert after - before == {f"queue {QUEUE_LABELS_MAX}"}


def test_oldest_age_counts_from_the_enqueue_time() -> None:
    queues = Queues(1)
    queues.time_ms += 2_500
    queues(Enqueue("queue 0", b"2", 0, 0, 0))

    assert queues.measured()["mufakat_queue_oldest_seconds"]["queue 0"] == 2.5


def rows(deliveries: Deliveries, *named: str) -> dict[str, int]:
    return dict(deliveries.rows(named))


def test_delivery_counters_never_decrease() -> None:
    """Prometheus treats a decrease as a counter reset and would count the whole value again."""
    deliveries = Deliveries()
    scrapes: tuple[Collection[str], ...] = ((), ("queue 5", "late"), ("queue 1500",))
    before: list[dict[str, int]] = [{} for _ in scrapes]

    for number in range(QUEUES_COUNTED_MAX + 50):
        deliveries.add(f"queue {number}", 2)
        deliveries.add("late", number > 500)
        for place, named in enumerate(scrapes):
            told = rows(deliveries, *named)
            assert all(told[queue] >= count for queue, count in before[place].items())
            before[place] = told

    assert [len(each) for each in before] == [QUEUE_LABELS_MAX + 1, 3, 2]
    assert {sum(each.values()) for each in before} == {2 * (QUEUES_COUNTED_MAX + 50) + 549}
