"""Tests the `dead_letter_queue` setting, which moves dead letters to another queue."""

from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import Configure, Delete, Dequeue, Enqueue, Redrive, Reject
from mufakat_server.services.queue.replicated.limits import IDLE_MS
from tests.services.queue.driver import Driver


def failing(queue: Driver, payload: bytes = b"1", **more: object) -> str:
    """Enqueues a message in `q`, delivers and rejects it, and returns its id."""
    message_id: str = queue(Enqueue("q", payload, **more))["msg_id"]
    (delivery,) = queue(Dequeue("q", consumer="worker", node="n1"))["messages"]
    queue(Reject(int(message_id), delivery["receipt"], "no such address"))
    return message_id


def test_dead_letter_moves_to_the_configured_queue() -> None:
    """The dead letter becomes an ordinary message that records its source queue and the failure reason."""
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    message_id = failing(queue, headers=b'{"n":1}', dedup_id="once", until_done=True)
    queue = queue.restored()

    shown = queries.find(queue.machine.store, int(message_id), queue.time_ms, wall_ms=0)
    (moved,) = queue(Dequeue("failed"))["messages"]

    assert shown is not None and (shown["queue"], shown["state"]) == ("failed", "ready")
    peeked = shown["messages"][0]
    assert (peeked["source"], peeked["failed"]["reason"]) == ("q", "no such address")
    assert (moved["msg_id"], moved["payload"], moved["delivery"]) == (message_id, b"1", 1)
    assert moved["headers"] == b'{"n":1}'
    assert "duplicate" not in queue(Enqueue("q", b"2", dedup_id="once", until_done=True)), "its id is free again"
    stats = queries.describe(queue.machine.store, "q", queue.time_ms)
    assert (stats["dead"], stats["dead_lettered_total"], stats["moved_total"]) == (0, 1, 1)


def test_moved_dead_letter_wakes_consumers_of_the_target_queue() -> None:
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("q", b"1"))
    queue(Dequeue("q", visibility_ms=1000))
    queue(Configure("q", max_deliveries=1))
    queue.events.clear()
    queue.advance(1000)

    assert queue.events == [("queue:failed", 1)]


def test_dead_letter_stays_if_the_target_is_full_deleted_or_the_same_queue() -> None:
    """No message is lost, and a redrive requeues all of them."""
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Delete("failed"))
    failing(queue)
    queue(Configure("q", dead_letter_queue="full"))
    queue(Configure("full", max_messages=1))
    failing(queue)
    failing(queue)
    queue(Configure("full", max_messages=9, max_bytes=1200))
    failing(queue, headers=b'{"long":"%s"}' % (b"x" * 500))
    queue(Configure("q", dead_letter_queue="q"))
    failing(queue)

    assert [len(queue.machine.store.queues[name].dead) for name in ("q", "full")] == [4, 0]
    assert queue(Redrive("q"))["moved"] == 4


def test_message_group_continues_after_a_dead_letter_moves() -> None:
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("q", b"1", group="a"))
    queue(Enqueue("q", b"2", group="a"))
    (first,) = queue(Dequeue("q", max=9))["messages"]
    queue(Reject(1, first["receipt"]))

    assert [each["payload"] for each in queue(Dequeue("q", max=9))["messages"]] == [b"2"]
    assert [each["payload"] for each in queue(Dequeue("failed", max=9))["messages"]] == [b"1"]


def test_two_queues_can_be_each_others_dead_letter_queue() -> None:
    """Each move requires a failed delivery, so applying an entry cannot loop forever."""
    queue = Driver()
    queue(Configure("q", max_deliveries=1, dead_letter_queue="other"))
    queue(Configure("other", max_deliveries=1, dead_letter_queue="q"))
    queue(Enqueue("q", b"1"))
    for name in ("q", "other", "q"):
        assert len(queue(Dequeue(name, visibility_ms=10))["messages"]) == 1
        queue.advance(10)

    assert len(queue(Dequeue("other"))["messages"]) == 1


def test_ttl_restarts_when_a_dead_letter_moves() -> None:
    """The message may already be older than the TTL of the target queue."""
    queue = Driver()
    queue(Configure("failed", message_ttl_ms=5000))
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("q", b"1"))
    queue.advance(60_000)
    (delivery,) = queue(Dequeue("q"))["messages"]
    queue(Reject(1, delivery["receipt"]))
    queue.advance(4999)

    assert queries.describe(queue.machine.store, "failed", queue.time_ms)["oldest_age_s"] == 64.999
    queue.advance(1)
    assert queue(Dequeue("failed"))["messages"] == []


def test_idle_dead_letter_queue_is_not_removed() -> None:
    """A dead letter queue can be unused for a long time."""
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("plain", b"1"))
    queue(Delete("plain", force=True))
    queue(Configure("plain"))
    queue.advance(2 * IDLE_MS)
    queue.advance(1)

    assert set(queue.machine.store.queues) == {"q", "failed"}
