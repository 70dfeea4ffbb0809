"""Tests metadata in the state machine: message headers, the time of the first delivery and queue labels."""

from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import (
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Nack,
    Pop,
    Redrive,
)
from mufakat_server.services.queue.replicated.limits import LABEL_BYTES_PER_QUEUE_MAX
from tests.services.queue.driver import Driver


def test_headers_are_delivered_and_count_as_bytes() -> None:
    queue = Driver()
    queue(Enqueue("q", b"1"))
    plain = queue.machine.store.bytes
    queue(Enqueue("q", b"1", headers=b'{"n":1}'))
    store = queue.restored().machine.store

    assert store.bytes == queue.machine.store.bytes == 2 * plain + 100 + len(b'{"n":1}')
    deliveries = queue(Dequeue("q", max=2))["messages"]
    assert [each.get("headers") for each in deliveries] == [None, b'{"n":1}']
    queue(Nack(2, deliveries[1]["receipt"]))
    assert "headers" not in queue(Pop("q"))


def test_message_records_the_time_of_its_first_delivery() -> None:
    """The time is recorded only if the dequeue has `wall_ms`. A redrive resets it."""
    queue = Driver()
    queue(Configure("q", max_deliveries=2))
    queue(Enqueue("q", b"1"))

    def take(wall_ms: int, **end: object) -> object:
        (delivery,) = queue(Dequeue("q", wall_ms=wall_ms))["messages"]
        first_ms = queue.machine.store.messages.get(1).details.first_ms
        queue(Nack(1, delivery["receipt"], **end))
        return first_ms

    assert [take(7, unseen=True), take(8), take(9)] == [7, 8, 8]
    queue(Redrive("q"))
    assert take(11) == 11


def test_replayed_result_contains_the_complete_delivery() -> None:
    """The stored result omits the headers, because they can be read from the message."""
    queue = Driver()
    queue(Enqueue("q", b"1", headers=b'{"n":1}'))
    command = Dequeue("q")
    answer = queue(command)
    kept = queue.machine.to_store(answer)

    assert kept["messages"][0].keys() == {"msg_id", "payload", "receipt", "delivery", "queue"}
    assert queue.machine.repeat(queue.entry(), command, kept) == answer


def test_configure_keeps_labels_that_it_does_not_mention() -> None:
    queue = Driver()
    queue(Configure("q", labels=(("b", "2"), ("a", "1"))))
    queue(Configure("q", labels=(("b", None), ("c", "3"))))
    queue(Configure("q", max_dead=1))

    settings = queries.describe(queue.restored().machine.store, "q", queue.time_ms)["settings"]
    assert settings["labels"] == {"a": "1", "c": "3"}
    assert queue(Configure("q", begins=True)) == {"ok": False, "reason": "exists"}
    assert queue(Configure("new", begins=True)) == {"ok": True}


def test_command_with_begins_false_does_not_create_a_queue() -> None:
    """Otherwise a request for a queue that was just deleted would create the queue again, without its settings."""
    queue = Driver()
    message = ("q", b"1", 0, 0, 0)
    gone = {"ok": False, "reason": "queue_gone"}
    assert queue(Configure("q", max_dead=1, begins=False)) == gone
    assert queue(EnqueueBatch((message,), begins=False)) == gone
    assert not queue.machine.store.queues

    queue(Configure("q"))
    assert queue(Configure("q", max_dead=1, begins=False)) == {"ok": True}
    assert queue(EnqueueBatch((message,), begins=False))["ok"]
    assert queue(EnqueueBatch((message, ("r", *message[1:])), begins=False)) == gone
    assert len(queue.machine.store.queues["q"]) == 1


def test_label_bytes_are_limited_per_queue_and_in_total(monkeypatch) -> None:
    """A change that shrinks the labels is always accepted."""
    queue = Driver()
    long = "x" * (LABEL_BYTES_PER_QUEUE_MAX - 201)

    def label(name: str, **labels: str | None) -> bool:
        return queue(Configure(name, labels=tuple(labels.items())))["ok"]

    assert label("q", a=long)
    assert not label("q", b="")
    monkeypatch.setattr(
        "mufakat_server.services.queue.replicated.capacity.LABEL_BYTES_MAX", LABEL_BYTES_PER_QUEUE_MAX + 300
    )
    assert not label("other", a="x" * 300)
    assert "other" not in queue.machine.store.queues, "a rejected command changes nothing"
    assert label("q", a=long[1:])
    restored = queue.restored().machine.store
    assert restored.label_bytes == queue.machine.store.label_bytes == LABEL_BYTES_PER_QUEUE_MAX - 1
    queue(Delete("q"))
    assert queue.machine.store.label_bytes == 0
    assert label("other", a="x" * 300)
