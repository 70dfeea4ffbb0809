"""Dead letters that go to another queue."""

from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import Configure, Delete, Dequeue, Enqueue, Redrive, Reject
from mufakat_server.services.queue.replicated.limits import IDLE_MS
from tests.services.queue.driving import Driver


def failing(queue: Driver, payload: bytes = b"1", **more: object) -> str:
    """Put a message into `q` and reject it; gives its id."""
    message_id: str = queue(Enqueue("q", payload, **more))["msg_id"]
    (delivery,) = queue(Dequeue("q", consumer="worker", node="n1"))["messages"]
    queue(Reject(int(message_id), delivery["receipt"], "no such address"))
    return message_id


def test_a_dead_letter_goes_to_the_queue_that_is_set() -> None:
    """There it is a message like any other, and says where it comes from and why."""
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


def test_who_waits_there_hears_of_it() -> None:
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("q", b"1"))
    queue(Dequeue("q", visibility_ms=1000))
    queue(Configure("q", max_deliveries=1))
    queue.events.clear()
    queue.advance(1000)

    assert queue.events == [("queue:failed", 1)]


def test_it_stays_where_that_queue_is_full_or_gone_or_its_own() -> None:
    """Nothing is lost, and a redrive has it back."""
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


def test_the_rest_of_its_group_goes_on() -> None:
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("q", b"1", group="a"))
    queue(Enqueue("q", b"2", group="a"))
    (first,) = queue(Dequeue("q", max=9))["messages"]
    queue(Reject(1, first["receipt"]))

    assert [each["payload"] for each in queue(Dequeue("q", max=9))["messages"]] == [b"2"]
    assert [each["payload"] for each in queue(Dequeue("failed", max=9))["messages"]] == [b"1"]


def test_two_queues_that_take_each_others_dead_letters_pass_a_message_on() -> None:
    """Each time somebody has to fail on it: no entry goes round in a circle."""
    queue = Driver()
    queue(Configure("q", max_deliveries=1, dead_letter_queue="other"))
    queue(Configure("other", max_deliveries=1, dead_letter_queue="q"))
    queue(Enqueue("q", b"1"))
    for name in ("q", "other", "q"):
        assert len(queue(Dequeue(name, visibility_ms=10))["messages"]) == 1
        queue.advance(10)

    assert len(queue(Dequeue("other"))["messages"]) == 1


def test_a_message_that_moves_lives_as_long_as_a_new_one() -> None:
    """It may have been tried for longer than messages live there."""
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


def test_the_queue_for_dead_letters_is_not_forgotten() -> None:
    """Nobody may have used it for a year."""
    queue = Driver()
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("plain", b"1"))
    queue(Delete("plain", force=True))
    queue(Configure("plain"))
    queue.advance(2 * IDLE_MS)
    queue.advance(1)

    assert set(queue.machine.store.queues) == {"q", "failed"}
