"""Tests that the queue records the consumer of each delivery and that `peek` reports it."""

from typing import Any

from mufakat_server.services.queue.replicated.model import messages
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, Extend
from tests.helpers import eventually
from tests.services.queue.consumer import Consumer
from tests.services.queue.server import Queues


async def consumers_of(served: Queues, state: str = "in_flight") -> list[tuple[Any, Any]]:
    _, answer = await served.get("peek", queue="q", state=state)
    return [(each["consumer"], each["node"]) for each in answer["messages"]]


async def test_peek_shows_the_consumer_name_or_else_the_client_address(served):
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": n} for n in range(4)]})
    await served.ok("deq", {"queue": "q", "consumer": "worker-3"})
    await served.ok("deq", {"queue": "q"})
    consumer = await Consumer.connect(served, credit=1, consumer="worker-4")
    await eventually(lambda: consumer.messages)

    assert await consumers_of(served) == [(name, "node1") for name in ("worker-3", "127.0.0.1", "worker-4")]
    assert await consumers_of(served, "ready") == [(None, None)]
    await consumer.close()


def test_messages_share_one_consumer_object_even_after_a_restore(queue):
    """Each message stores only a reference, not a copy of the name."""
    for _ in range(9):
        queue(Enqueue("q", b"1"))
    for _ in range(3):
        queue(Dequeue("q", 3, consumer="".join(["worker", "-3"]), node="node1"))
    queue(Extend(1, visibility_ms=9_000))

    for each in (queue, queue.restored()):
        assert len({id(message.consumer) for _, message in each.machine.store.messages.items()}) == 1


def test_consumers_over_the_limit_get_messages_but_are_not_recorded(queue, monkeypatch):
    monkeypatch.setattr(messages, "CONSUMERS_MAX", 2)
    for _ in range(5):
        queue(Enqueue("q", b"1"))

    for name in "abcab":
        assert queue(Dequeue("q", consumer=name, node="node1"))["messages"]

    held = [message.consumer for _, message in queue.machine.store.messages.items()]
    assert [each and each.name for each in held] == ["a", "b", None, "a", "b"]
