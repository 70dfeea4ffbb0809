"""Who has a message: told by a peek at any node, and forgotten with the delivery."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from mufakat_server.services.queue.replicated import messages
from mufakat_server.services.queue.replicated.commands import Dequeue, Enqueue, Extend
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.versions import RaiseVersion
from tests.helpers import eventually
from tests.services.queue.driving import Driver
from tests.services.queue.hosting import Queues, queues
from tests.services.queue.test_subscribing import Consumer


@pytest.fixture
async def served() -> AsyncIterator[Queues]:
    async with queues(node_id="node1") as served:
        served.node.apply(encode_command(RaiseVersion(Dequeue.FIELDS_SINCE["consumer"])))
        yield served


async def who_has(served: Queues, state: str = "in_flight") -> list[tuple[Any, Any]]:
    _, answer = await served.get("peek", queue="q", state=state)
    return [(each["consumer"], each["node"]) for each in answer["messages"]]


async def test_a_peek_names_who_has_a_message_and_who_asked_without_a_name_by_address(served: Queues) -> None:
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": n} for n in range(4)]})
    await served.ok("deq", {"queue": "q", "consumer": "worker-3"})
    await served.ok("deq", {"queue": "q"})
    consumer = await Consumer.connect(served, credit=1, consumer="worker-4")
    await eventually(lambda: consumer.messages)

    assert await who_has(served) == [(name, "node1") for name in ("worker-3", "127.0.0.1", "worker-4")]
    assert await who_has(served, "ready") == [(None, None)]
    await consumer.close()


async def test_a_name_that_is_none_is_refused(served: Queues) -> None:
    status, refused = await served.post("deq", {"queue": "q", "consumer": "x" * 257})

    assert (status, refused["detail"]) == (
        400, "The field `consumer` has 257 bytes as UTF-8; at most 256 are allowed."
    )  # fmt: skip


async def test_as_long_as_a_node_may_not_know_the_name_it_is_not_written() -> None:
    """In the middle of an upgrade messages are delivered as before."""
    async with queues() as served:
        await served.ok("push", {"queue": "q", "payload": 0})

        told = await served.ok("deq", {"queue": "q", "consumer": "worker-3"})

        assert told["payload"] == 0
        assert served.node.applied[-1] == encode_command(Dequeue("q", waits=True))


def test_messages_of_one_consumer_share_its_name_also_after_a_restore() -> None:
    """A message costs a reference more, and no text."""
    driver = Driver()
    for _ in range(9):
        driver(Enqueue("q", b"1"))
    for _ in range(3):
        driver(Dequeue("q", 3, consumer="".join(["worker", "-3"]), node="node1"))
    driver(Extend(1, visibility_ms=9_000))

    for each in (driver, driver.restored()):
        assert len({id(message.consumer) for _, message in each.machine.store.messages.items()}) == 1


def test_who_comes_when_too_many_have_messages_gets_some_and_is_not_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "CONSUMERS_MAX", 2)
    driver = Driver()
    for _ in range(5):
        driver(Enqueue("q", b"1"))

    for name in "abcab":
        assert driver(Dequeue("q", consumer=name, node="node1"))["messages"]

    held = [message.consumer for _, message in driver.machine.store.messages.items()]
    assert [each and each.name for each in held] == ["a", "b", None, "a", "b"]
