"""Tests that the queue records the consumer of each delivery and that `peek` reports it."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from mufakat_server.services.queue.replicated import messages
from mufakat_server.services.queue.replicated.commands import Dequeue, Enqueue, Extend
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.versions import RaiseVersion
from tests.helpers import eventually
from tests.services.queue.driver import Driver
from tests.services.queue.server import Queues, queues
from tests.services.queue.test_subscriptions import Consumer


@pytest.fixture
async def served() -> AsyncIterator[Queues]:
    async with queues(node_id="node1") as served:
        served.node.apply(encode_command(RaiseVersion(Dequeue.FIELDS_SINCE["consumer"])))
        yield served


async def consumers_of(served: Queues, state: str = "in_flight") -> list[tuple[Any, Any]]:
    _, answer = await served.get("peek", queue="q", state=state)
    return [(each["consumer"], each["node"]) for each in answer["messages"]]


async def test_peek_shows_the_consumer_name_or_else_the_client_address(served: Queues) -> None:
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": n} for n in range(4)]})
    await served.ok("deq", {"queue": "q", "consumer": "worker-3"})
    await served.ok("deq", {"queue": "q"})
    consumer = await Consumer.connect(served, credit=1, consumer="worker-4")
    await eventually(lambda: consumer.messages)

    assert await consumers_of(served) == [(name, "node1") for name in ("worker-3", "127.0.0.1", "worker-4")]
    assert await consumers_of(served, "ready") == [(None, None)]
    await consumer.close()


async def test_too_long_consumer_name_is_rejected(served: Queues) -> None:
    status, refused = await served.post("deq", {"queue": "q", "consumer": "x" * 257})

    assert (status, refused["detail"]) == (
        400, "The field `consumer` has 257 bytes as UTF-8; at most 256 are allowed."
    )  # fmt: skip


async def test_consumer_name_is_not_logged_until_all_nodes_are_upgraded() -> None:
    """Delivery keeps working during a rolling upgrade."""
    async with queues() as served:
        await served.ok("push", {"queue": "q", "payload": 0})

        told = await served.ok("deq", {"queue": "q", "consumer": "worker-3"})

        assert told["payload"] == 0
        assert served.node.applied[-1] == encode_command(Dequeue("q", waits=True))


def test_messages_share_one_consumer_object_even_after_a_restore() -> None:
    """Each message stores only a reference, not a copy of the name."""
    driver = Driver()
    for _ in range(9):
        driver(Enqueue("q", b"1"))
    for _ in range(3):
        driver(Dequeue("q", 3, consumer="".join(["worker", "-3"]), node="node1"))
    driver(Extend(1, visibility_ms=9_000))

    for each in (driver, driver.restored()):
        assert len({id(message.consumer) for _, message in each.machine.store.messages.items()}) == 1


def test_consumers_over_the_limit_get_messages_but_are_not_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "CONSUMERS_MAX", 2)
    driver = Driver()
    for _ in range(5):
        driver(Enqueue("q", b"1"))

    for name in "abcab":
        assert driver(Dequeue("q", consumer=name, node="node1"))["messages"]

    held = [message.consumer for _, message in driver.machine.store.messages.items()]
    assert [each and each.name for each in held] == ["a", "b", None, "a", "b"]
