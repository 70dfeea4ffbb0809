"""Tests that a delay does not change the order within a message group of a FIFO queue."""

import pytest

from mufakat_server.services.queue.replicated.arrivals import FIFO_SINCE
from mufakat_server.services.queue.replicated.commands import Cancel, Dequeue, Enqueue, EnqueueBatch
from tests.services.queue.driver import Driver

QUEUE = "orders.fifo"


def send(queue: Driver, *delays_ms: int) -> None:
    """Enqueues one message per delay, all in one message group. The payload is the index of the message."""
    for number, delay_ms in enumerate(delays_ms):
        queue(Enqueue(QUEUE, b"%d" % number, delay_ms=delay_ms, group="g"))


def send_batch(queue: Driver, *delays_ms: int) -> None:
    messages = tuple((QUEUE, b"%d" % number, 0, delay_ms, 0) for number, delay_ms in enumerate(delays_ms))
    queue(EnqueueBatch(messages, (("g", "", False, b""),) * len(messages)))


def take(queue: Driver) -> list[int]:
    return [int(each["payload"]) for each in queue(Dequeue(QUEUE, 10, several=True))["messages"]]


@pytest.mark.parametrize("is_batch", [False, True], ids=["single", "batch"])
@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
def test_delayed_message_blocks_only_later_messages_of_its_message_group(is_batch: bool, is_restarted: bool) -> None:
    queue = Driver()
    (send_batch if is_batch else send)(queue, 0, 9_000, 1_000, 0)
    queue(Enqueue(QUEUE, b"9", group="other"))
    if is_restarted:
        queue = queue.restored()

    assert take(queue) == [0, 9]
    queue(Cancel((1, 5)))
    queue.advance(60_000)
    assert take(queue) == [1, 2, 3]


def test_message_group_continues_when_its_delayed_message_is_cancelled() -> None:
    queue = Driver()
    send(queue, 9_000, 0)
    assert take(queue) == []

    queue(Cancel((1,)))

    assert queue.events == [("queue:" + QUEUE, 1)]
    assert take(queue) == [1]


def test_older_log_versions_keep_the_old_order() -> None:
    queue = Driver()
    queue.version = FIFO_SINCE - 1
    send(queue, 9_000, 0)

    assert take(queue) == [1]
