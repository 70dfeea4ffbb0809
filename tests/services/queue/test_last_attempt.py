"""Tests deliveries that their consumer has marked as the last attempt."""

import pytest

from mufakat_server.services.queue.replicated.model.commands import Ack, Dequeue, Enqueue, Extend, GiveBack, Nack
from tests.services.queue.driver import Driver

DISCONNECT = GiveBack(((1, "1"),), seen=True)


@pytest.fixture(params=["", "customer"], ids=["plain", "grouped"])
def marked(queue: Driver, request: pytest.FixtureRequest) -> Driver:
    """Message 1 is in its last attempt. The mark has survived an ordinary extension and a snapshot."""
    queue(Enqueue("q", b"1", group=request.param))
    queue(Dequeue("q"))
    queue(Extend(1, "1", last_attempt=True))
    queue(Extend(1, "1"))
    return queue.restored()


def delivered_after_timeout(queue: Driver) -> int:
    queue.time_ms += 60_000
    return len(queue(Dequeue("q"))["messages"])


def test_timeout_of_the_last_attempt_makes_a_dead_letter(marked):
    assert (0, [1]) == (delivered_after_timeout(marked), marked.all_pages("dead", 1))


def test_consumer_can_finish_its_last_attempt_after_a_disconnect(marked):
    marked(DISCONNECT)

    assert marked(Ack(1, "1")) == {"ok": True}


def test_consumer_can_remove_the_mark(marked):
    marked(Extend(1, "1", last_attempt=False))
    marked(DISCONNECT)

    assert [1] == marked.all_pages("ready", 1)


def test_mark_does_not_apply_to_a_nack_or_to_the_next_delivery(marked):
    assert "ready" == marked(Nack(1, "1"))["state"]
    marked(Dequeue("q"))

    assert 1 == delivered_after_timeout(marked)
