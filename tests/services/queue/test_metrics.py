"""Tests the per-queue Prometheus metrics and the limit on their number of series."""

import pytest

from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.queue.local.reporting.jobs import longest_idle_s
from mufakat_server.services.queue.local.reporting.metrics import (
    OTHER_QUEUES,
    QUEUE_LABELS_MAX,
    QUEUES_COUNTED_MAX,
    Deliveries,
    measure,
)
from mufakat_server.services.queue.local.waiting import WaitLists
from mufakat_server.services.queue.replicated.batches.commands import CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    Extend,
    Nack,
    Pop,
)
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.limits import ROOM_IDLE_MS
from tests.services.queue.driver import Driver
from tests.services.queue.server import LoneNode


@pytest.fixture
def crowded(queue):
    for number in range(QUEUE_LABELS_MAX + 7):
        queue(Enqueue(f"queue {number}", b"1"))
    return queue


def measured(queue: Driver, *named: str, **options: bool) -> dict[str, dict[str, float]]:
    """Returns the metric values by metric name and queue name."""
    found: dict[str, dict[str, float]] = {}
    wait_lists = WaitLists(LoneNode(), heartbeat_ms=50)
    for family, labels, value in measure(Metrics(), queue.machine.store, wait_lists, named, queue.time_ms, **options):
        found.setdefault(family.name, {})["/".join(labels)] = value
    return found


def test_only_a_queue_that_is_held_back_reports_a_limit(queue):
    for name in ("limited", "free") * 2:
        queue(Enqueue(name, b"1"))
    queue(Configure("limited", concurrency=1))
    queue(Dequeue("limited"))
    queue.advance(5_000)

    found = measured(queue)

    assert found["mufakat_queue_limited_seconds"] == {"limited/concurrency": 5}
    assert found["mufakat_queue_deliverable"] == {"limited": 0}


def test_only_labelled_queues_with_records_or_final_messages_get_their_series(queue):
    for name in ("named", "second", "third"):
        queue(Configure(name, keep_ms=60_000))
        message_id = int(queue(Enqueue(name, b"1"))["msg_id"])
        queue(Dequeue(name))
        queue(Ack(message_id, None, Returned(b"", "too large")))
    queue(Enqueue("plain", b"1"))
    queue(OpenBatch("b", (Final("named", b"1", "ended"),)))
    size = queue.machine.store.queues["named"].record_bytes

    found = measured(queue, "named", "plain")

    assert found["mufakat_queue_records"] == {"named": 1, OTHER_QUEUES: 2}
    assert found["mufakat_queue_record_bytes"] == {"named": size, OTHER_QUEUES: 2 * size}
    assert found["mufakat_queue_results_missing_total"] == {"named": 1, OTHER_QUEUES: 2}
    assert found["mufakat_queue_waiting_finals"] == {"named": 1, OTHER_QUEUES: 0}
    assert found["mufakat_queue_pending_batches"] == {"": 1}


def test_batch_is_idle_only_while_a_job_of_it_or_its_child_could_run(queue):
    def idle_after(elapsed_ms):
        queue.advance(elapsed_ms)
        return longest_idle_s(queue.machine.store, queue.time_ms)

    queue(OpenBatch("parent"))
    queue(OpenBatch("child", (Final("merges", b"1", "ended"),), "parent"))
    queue(Enqueue("q", b"1", delay_ms=10_000, tracking=Tracking(batch="child", member="a")))
    queue(CloseBatch("child"))
    queue(CloseBatch("parent"))
    assert (idle_after(9_000), idle_after(2_000)) == (0, 11)

    queue(Pop("q"))
    assert idle_after(3_000) == 3

    queue(Pop("merges"))
    assert idle_after(3_000) == 0


def test_only_queues_named_in_the_scrape_get_labels(crowded):
    """An operator can monitor any two of ten thousand queues and gets labels for only these two."""
    crowded(Dequeue("queue 105"))

    found = measured(crowded, "queue 105", "queue 1", "no such")

    assert found["queue_depth"] == {"queue 105": 0, "queue 1": 1, "no such": 0, OTHER_QUEUES: 105}
    assert found["queue_in_flight"] == {"queue 105": 1, "queue 1": 0, "no such": 0, OTHER_QUEUES: 0}


def test_queue_without_a_first_message_gets_no_label_and_takes_none_away(queue):
    """Celery declares two queues for each of its queues, and never sends to one of them."""
    names = [f"queue {number}" for number in range(QUEUE_LABELS_MAX + 1)]
    for name in names:
        queue(Configure(f"bindings of {name}"))
        queue(Configure(name))
    assert [*measured(queue)["queue_depth"]] == [OTHER_QUEUES]

    for name in reversed(names):
        queue(Enqueue(name, b"1"))

    assert [*measured(queue)["queue_depth"]] == [*reversed(names[1:]), OTHER_QUEUES]
    assert measured(queue.restored()) == measured(queue)


@pytest.mark.parametrize("setting", [{"dead_letter_queue": "failed"}, {"max_dead": 0}, {"max_dead_bytes": 0}])
def test_queue_that_keeps_no_dead_letters_has_their_counter_before_its_first_message(queue, setting):
    queue(Configure("q", **setting))

    assert measured(queue)["mufakat_queue_dead_lettered_total"] == {"q": 0, OTHER_QUEUES: 0}


def test_queue_keeps_its_label_while_it_exists(crowded):
    """Clients choose the names, so the number of series has a limit. A newer queue gets a label when one is free."""
    before = measured(crowded)["queue_depth"]

    crowded(Delete("queue 3", True))
    after = measured(crowded)["queue_depth"]

    assert (len(before), before[OTHER_QUEUES]) == (QUEUE_LABELS_MAX + 1, 7)
    assert before.keys() ^ after.keys() == {"queue 3", f"queue {QUEUE_LABELS_MAX}"}


def test_a_queue_that_is_about_to_make_room_has_no_label(crowded):
    crowded(Pop("queue 3"))
    crowded(Pop("queue 4"), ROOM_IDLE_MS // 2)

    labels, labels_at_the_limit = (measured(crowded, is_full=each)["queue_depth"].keys() for each in (False, True))

    assert labels ^ labels_at_the_limit == {"queue 3"}


def test_oldest_age_counts_from_the_enqueue_time(queue):
    queue(Enqueue("q", b"1"))
    queue(Enqueue("q", b"2"), after_ms=2_500)

    assert measured(queue)["mufakat_queue_oldest_seconds"]["q"] == 2.5


@pytest.mark.parametrize(("named", "label"), [((), "q"), (("another",), OTHER_QUEUES)])
def test_running_time_counts_from_the_delivery_despite_extensions_and_restarts(queue, named, label):
    def running_s():
        return measured(queue.restored(), *named)["mufakat_queue_oldest_running_seconds"][label]

    for _ in range(2):
        queue(Enqueue("q", b"1"))
    queue(Dequeue("q"), after_ms=7_000)
    queue(Dequeue("q"), after_ms=1_000)
    queue(Extend(1), after_ms=2_000)
    assert running_s() == 3

    queue(Nack(1))
    queue(Dequeue("q"))
    assert running_s() == 2
    queue(Ack(2), after_ms=500)
    assert running_s() == 0.5
    queue.advance(30_000)
    assert running_s() == 0


def test_delivery_counters_never_decrease():
    """Prometheus treats a decrease as a counter reset and would count the whole value again."""
    deliveries = Deliveries()
    scrapes = ((), ("queue 5", "late"), ("queue 1500",))
    before: list[dict[str, int]] = [{} for _ in scrapes]

    for number in range(QUEUES_COUNTED_MAX + 50):
        deliveries.add([f"queue {number}"], 2)
        deliveries.add(["late"], number > 500)
        for place, named in enumerate(scrapes):
            told = dict(deliveries.rows(named))
            assert all(told[queue] >= count for queue, count in before[place].items())
            before[place] = told

    assert [len(each) for each in before] == [QUEUE_LABELS_MAX + 1, 3, 2]
    assert {sum(each.values()) for each in before} == {2 * (QUEUES_COUNTED_MAX + 50) + 549}


@pytest.mark.parametrize(("named", "label"), [((), "jobs"), (("failed",), OTHER_QUEUES)])
def test_messages_in_a_dead_letter_queue_count_for_their_source(queue, named, label):
    def letters():
        found = measured(queue, *named)
        assert found["mufakat_queue_dead_letters"].get("failed", 0) == found["queue_dead"][label] == 0
        return found["mufakat_queue_dead_letters"][label], found["mufakat_queue_dead_lettered_total"][label]

    queue(Configure("jobs", max_deliveries=1, dead_letter_queue="failed"))
    queue(Enqueue("jobs", b"1"))
    queue(Dequeue("jobs"))
    queue(Enqueue("failed", b'"not a dead letter"'), after_ms=3_600_000)
    assert letters() == (1, 1)

    queue(Delete("failed", True))
    assert letters() == (0, 1)


@pytest.mark.parametrize("change", [Delete("jobs", True), Configure("jobs", dead_letter_queue="")])
def test_messages_are_no_dead_letters_once_their_source_does_not_name_the_queue(queue, change):
    """Otherwise the dead letters of a deleted queue would fire an alert for `other`."""
    queue(Configure("jobs", max_deliveries=1, dead_letter_queue="failed"))
    queue(Enqueue("jobs", b"1"))
    queue(Dequeue("jobs"))
    queue(change, after_ms=3_600_000)

    assert measured(queue)["queue_depth"]["failed"] == 1
    assert set(measured(queue)["mufakat_queue_dead_letters"].values()) == {0}
