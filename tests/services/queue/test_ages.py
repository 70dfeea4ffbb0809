"""Tests when `dead_ttl`, `message_ttl` and the waiting time start. A planned delay is not waiting time."""

import pytest

from mufakat_server.services.protocols.sqs.attributes import new_queue
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Nack,
    ReachDate,
    Redrive,
    Reject,
)

DAY = 86_400_000
DELAYED = {
    "delay": Enqueue("q", b"1", delay_ms=30 * DAY),
    "date": Enqueue("q", b"1", date_ms=5),
    "group": Enqueue("q", b"1", delay_ms=30 * DAY, group="g"),
    "batch": EnqueueBatch((("q", b"1", 0, 30 * DAY, 0),)),
}


def stats(queue, name="q"):
    return queries.describe(queue.machine.store, name, queue.time_ms)


def after_the_delay(queue, command):
    queue(command)
    queue = queue.restored()
    queue(ReachDate(5), 30 * DAY)
    return queue.restored()


def fail_next(queue):
    (message,) = queue(Dequeue("q"))["messages"]
    queue(Reject(int(message["msg_id"])))


@pytest.mark.parametrize("kind", DELAYED)
def test_dead_ttl_counts_from_the_failure(queue, kind):
    queue(Configure("q", dead_ttl_ms=14 * DAY))
    queue = after_the_delay(queue, DELAYED[kind])
    queue.advance(20 * DAY)
    fail_next(queue)
    queue = queue.restored()

    queue.advance(14 * DAY - 1)
    assert stats(queue).dead == 1
    queue.advance(1)
    assert (stats(queue).dead, stats(queue).expired_total) == (0, 1)


@pytest.mark.parametrize("limit", [{"max_dead": 1}, {"dead_ttl_ms": 30 * DAY + 1}])
def test_the_dead_letter_that_failed_first_is_removed_first(queue, limit):
    queue(Configure("q", **{"dead_ttl_ms": 0} | limit))
    queue(DELAYED["delay"])
    queue(Enqueue("q", b"2"))
    fail_next(queue)
    queue.advance(30 * DAY)
    fail_next(queue)

    queue.advance(1)

    assert list(queue.machine.store.queues["q"].dead) == [1]


@pytest.mark.parametrize("kind", DELAYED)
def test_message_ttl_and_waiting_time_count_from_the_end_of_the_delay(queue, kind):
    queue(Configure("q", message_ttl_ms=2_000))
    queue = after_the_delay(queue, DELAYED[kind])

    queue.advance(1_999)
    assert (stats(queue).ready, stats(queue).oldest_age_s) == (1, 1.999)
    queue.advance(1)
    assert stats(queue).expired_total == 1


def test_a_delayed_message_is_listed_and_keeps_its_dedup_id_beyond_message_ttl(queue):
    queue(Configure("q", message_ttl_ms=2_000))
    command = Enqueue("q", b"1", delay_ms=30 * DAY, dedup_id="a", until_done=True)
    queue(command)

    assert queue(command, DAY)["duplicate"]
    assert queue.all_pages("delayed", 10) == [1]


def test_the_retention_of_an_sqs_queue_includes_the_delay(queue):
    queue(new_queue("q", {"MessageRetentionPeriod": "60"}, {}, {}, 1))
    queue(Enqueue("q", b"1", delay_ms=50_000))

    queue.advance(50_000)
    assert stats(queue).oldest_age_s == 0
    queue.advance(10_000)
    assert stats(queue).expired_total == 1


def test_the_waiting_time_restarts_after_a_retry_delay_a_redrive_and_in_a_dead_letter_queue(queue):
    queue(Enqueue("q", b"1"))
    queue(Dequeue("q"))
    queue(Nack(1, delay_ms=DAY))
    queue.advance(DAY)
    assert stats(queue).oldest_age_s == 0

    fail_next(queue)
    queue(Redrive("q"), DAY)
    assert stats(queue).oldest_age_s == 0

    queue(Configure("q", dead_letter_queue="failed"), DAY)
    fail_next(queue)
    assert stats(queue, "failed").oldest_age_s == 0


def test_entries_of_log_version_8_count_from_the_enqueue(queue):
    queue.version = 8
    queue(Configure("short", message_ttl_ms=DAY))
    queue(Enqueue("short", b"1", delay_ms=2 * DAY))
    queue(Enqueue("q", b"1", delay_ms=13 * DAY))
    queue.advance(13 * DAY)
    fail_next(queue)
    queue.version = 9

    queue.advance(DAY)

    assert stats(queue).expired_total == stats(queue, "short").expired_total == 1
