"""Tests deliveries that their exiting consumer has marked as interrupted."""

import pytest

from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    Enqueue,
    Extend,
    GiveBack,
    Nack,
    Reject,
)
from tests.services.queue.driver import Driver

EXIT_MS = 3_000
INTERRUPT = Extend(1, "1", EXIT_MS, interrupted=True)


@pytest.fixture(params=["limit", "group"])
def marked(queue: Driver, request: pytest.FixtureRequest) -> Driver:
    """Message 1 is interrupted in its last attempt, and blocks message 2. The mark has survived a snapshot."""
    is_grouped = request.param == "group"
    queue(Configure("q", max_deliveries=1, retry_ms=60_000, concurrency=None if is_grouped else 1))
    for _ in range(2):
        queue(Enqueue("q", b"1", group="customer" * is_grouped))
    queue(Dequeue("q"))
    queue(Extend(1, "1", last_attempt=True))
    queue(INTERRUPT)
    return queue.restored()


def delivered(queue: Driver, after_ms: int) -> list[tuple[str, int, bool]]:
    messages = queue(Dequeue("q", 2), after_ms)["messages"]
    return [(each["msg_id"], each["delivery"], "suspect" in each) for each in messages]


def test_message_keeps_its_place_after_a_disconnect_and_returns_without_using_an_attempt(marked):
    marked(Extend(1, "1", EXIT_MS, last_attempt=False))
    marked(GiveBack(((1, "1"),), seen=True))

    assert [] == delivered(marked, EXIT_MS - 1)
    assert [("1", 1, False)] == delivered(marked, 1)


def test_mark_overrides_the_last_attempt_and_ends_with_its_delivery(marked):
    assert [("1", 1, False)] == delivered(marked, EXIT_MS)

    marked.advance(60_000)

    assert [1] == marked.all_pages("dead", 1)


@pytest.mark.parametrize(("command", "dead"), [(Ack(1, "1"), []), (Nack(1, "1"), [1]), (Reject(1, "1"), [1])])
def test_consumer_can_still_end_the_delivery(marked, command, dead):
    assert marked(command)["ok"]

    assert ([("2", 1, False)], dead) == (delivered(marked, 0), marked.all_pages("dead", 1))


def test_cancelled_message_keeps_its_place_and_is_then_removed(queue):
    for _ in range(2):
        queue(Enqueue("q", b"1", group="customer"))
    queue(Dequeue("q"))
    queue(Cancel((1,)))

    assert "message_cancelled" == queue(INTERRUPT)["reason"]
    queue(GiveBack(((1, "1"),), seen=True))

    assert [] == delivered(queue, EXIT_MS - 1)
    assert [("2", 1, False)] == delivered(queue, 1)


async def test_request_marks_the_delivery(served):
    await served.ok("push", {"queue": "q", "payload": 1})

    await served.ok("extend", {**await served.delivery("q"), "interrupted": True, "visibility": 3})
    served.node.log.advance(EXIT_MS)

    assert 1 == (await served.ok("deq", {"queue": "q"}))["delivery"]


async def test_request_is_refused_during_an_upgrade(not_upgraded):
    await not_upgraded.ok("push", {"queue": "q", "payload": 1})

    status, body = await not_upgraded.post("extend", {**await not_upgraded.delivery("q"), "interrupted": True})

    assert (400, "bad_request") == (status, body["reason"])
