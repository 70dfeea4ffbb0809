"""Tests `queue.consume`, which pushes messages to a stream and requeues them when the consumer disconnects."""

import asyncio
from typing import Any

import pytest

from mufakat_server.services.queue.local import requeuing
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.server.web_app import STREAMS
from tests.helpers import eventually
from tests.services.queue.consumer import Consumer
from tests.services.queue.server import Queues, queues


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Shortens the time that a disconnected consumer has to reconnect."""
    monkeypatch.setattr(requeuing, "GRACE_SECONDS", 0.1)


@pytest.fixture
async def served():
    async with queues() as served:
        yield served


async def put(served: Queues, *payloads: Any) -> None:
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": each} for each in payloads]})


async def consumer_with(served: Queues, *payloads: Any, credit: int = 0) -> Consumer:
    """Enqueues the payloads and returns a new consumer that has received them. They stay in flight for an hour."""
    await put(served, *payloads)
    consumer = await Consumer.connect(served, credit or len(payloads), visibility=3600)
    await eventually(lambda: consumer.payloads == list(payloads))
    return consumer


def counts(served: Queues):
    """Returns the statistics of `q`, which include the message count per state."""
    return queries.describe(served.node.machine.inner.store, "q", served.node.log.time_ms)


async def test_existing_and_new_messages_are_pushed_up_to_the_credit(served):
    consumer = await consumer_with(served, 1, 2, credit=3)

    await put(served, 3, 4)
    await eventually(lambda: consumer.payloads == [1, 2, 3])
    assert (await served.get("stats", queue="q"))[1]["ready"] == 1
    await consumer.ask("$credit", {"of": 1, "count": 1})

    await eventually(lambda: consumer.payloads == [1, 2, 3, 4])
    named = {"msg_id": "1", "receipt": "1", "queue": "q"}
    assert consumer.messages[0] == {**named, "payload": 1, "delivery": 1, "visibility": 3_600, "age_s": 0}


async def test_idle_subscription_writes_no_log_entries(served):
    """Delivering a new message costs one entry."""
    consumer = await Consumer.connect(served, credit=10)
    await eventually(lambda: served.wait_lists.waiting == 1)
    before = served.node.proposed

    await put(served, 1)
    await eventually(lambda: consumer.payloads == [1])
    await eventually(lambda: served.wait_lists.waiting == 1)

    assert served.node.proposed == before + 2


@pytest.mark.long
async def test_disconnect_requeues_messages_in_one_entry_and_counts_the_delivery(served):
    """Requeuing is immediate. Counting turns a message that crashes every consumer into a dead letter."""
    consumer = await consumer_with(served, *range(20))
    await consumer.ask("queue.ack", consumer.deliveries[0])
    await consumer.ask("queue.extend", consumer.deliveries[1] | {"visibility": 7200})
    before = len(served.node.applied)

    await consumer.close()

    await eventually(lambda: len(served.node.applied) == before + 1)
    assert (await served.get("stats", queue="q"))[1]["ready"] == 19
    assert (await served.ok("deq", {"queue": "q"}))["delivery"] == 2


@pytest.mark.long
@pytest.mark.parametrize("noticed_first", [True, False])
async def test_delivery_extended_elsewhere_survives_a_disconnect(served, noticed_first):
    """Work must continue if a proxy restarts, or if a frozen node notices the broken connection late."""
    consumer = await consumer_with(served, 1, 2)

    if noticed_first:
        await consumer.close()
    await served.ok("extend", consumer.deliveries[0] | {"visibility": 60})
    await consumer.close()

    await eventually(lambda: counts(served).ready == 1)
    assert counts(served).in_flight == 1


@pytest.mark.long
async def test_delivery_adopted_by_another_stream_is_requeued_when_it_closes(served):
    """If a consumer reconnects after a node restart and dies later, its messages are still requeued promptly."""
    consumer = await consumer_with(served, 1, 2)
    next_one = await Consumer.connect(served, credit=1)
    await consumer.close()
    for delivery in consumer.deliveries:
        await next_one.ask("queue.extend", delivery | {"visibility": 7200, "consumed": True})
    handed_back = local_queues(served.host).abandoned
    await eventually(lambda: not len(handed_back))
    assert counts(served).in_flight == 2

    await next_one.close()

    await eventually(lambda: counts(served).ready == 2)


@pytest.mark.long
async def test_each_extend_prolongs_the_time_to_reconnect(served, monkeypatch):
    """A client that needs long to extend thousands of deliveries must keep them all."""
    monkeypatch.setattr(requeuing, "GRACE_SECONDS", 0.3)
    consumer = await consumer_with(served, 1, 2, 3)
    await consumer.close()

    left = local_queues(served.host).abandoned
    for count, delivery in ((2, consumer.deliveries[0]), (1, consumer.deliveries[1])):
        await served.ok("extend", delivery | {"visibility": 60})
        await eventually(lambda count=count: len(left) == count)

    await eventually(lambda: counts(served).ready == 1)
    assert counts(served).in_flight == 2


async def test_cancelled_subscriptions_leak_no_state(served):
    """Memory must not grow when a client starts and cancels subscriptions for months."""
    consumer = await Consumer.connect(served, credit=1)
    (stream,) = served.client.server.app[STREAMS]._streams

    for number in range(100, 120):
        await consumer._socket.send_json([[number, "queue.consume", {"queue": "q"}, {"credit": 1}]])
        await consumer.ask("$cancel", {"of": number})
        await eventually(lambda number=number: number in consumer.answers)

    assert len(stream.kept) == len(stream._on_disconnect) == 1


async def test_cancelled_subscription_keeps_its_deliveries(served):
    """A worker that is shutting down can finish the messages that it has started."""
    consumer = await consumer_with(served, 1, credit=5)

    await consumer.ask("$cancel", {"of": 1})
    await eventually(lambda: 1 in consumer.answers)
    await put(served, 2)

    assert consumer.answers[1][0] == 499
    assert served.wait_lists.waiting == 0
    assert (await served.get("stats", queue="q"))[1]["in_flight"] == 1
    assert await consumer.ask("queue.ack", consumer.deliveries[0]) == (200, {"ok": True})
    assert consumer.payloads == [1]


async def test_unacknowledged_messages_per_client_are_limited(served, monkeypatch):
    """When a client is at the limit, another consumer gets the next message."""
    monkeypatch.setattr(requeuing, "UNACKED_MAX", 5)
    await put(served, *range(8))
    consumer = await Consumer.connect(served, credit=100)
    await eventually(lambda: len(consumer.messages) == 5)
    assert (await served.ok("deq", {"queue": "q"}))["payload"] == 5

    await consumer.ask("queue.ack", consumer.deliveries[0])

    await eventually(lambda: consumer.payloads == [0, 1, 2, 3, 4, 6])


async def test_ack_through_another_connection_frees_capacity(served, monkeypatch):
    monkeypatch.setattr(requeuing, "UNACKED_MAX", 1)
    monkeypatch.setattr(requeuing, "RECHECK_S", 0.05)
    await put(served, 1, 2)
    consumer = await Consumer.connect(served, credit=100)
    await eventually(lambda: consumer.payloads == [1])

    await served.ok("ack", consumer.deliveries[0])

    await eventually(lambda: consumer.payloads == [1, 2])


async def test_concurrent_consumers_get_equal_numbers_of_messages(served):
    first, second = [await Consumer.connect(served, credit=1000) for _ in range(2)]
    await eventually(lambda: served.wait_lists.waiting == 2)

    for number in range(10):
        await put(served, number)
        await eventually(lambda count=number + 1: len(first.messages) + len(second.messages) == count)
        await eventually(lambda: served.wait_lists.waiting == 2)

    assert len(first.messages) == len(second.messages) == 5


@pytest.mark.long
async def test_stopping_node_does_not_requeue_deliveries(served):
    """The clients can acknowledge their messages through another node."""
    consumer = await consumer_with(served, 1)
    before = len(served.node.applied)

    await served.client.server.app[STREAMS].leave()

    assert consumer.answers[1][1]["reason"] == "stopping"
    await asyncio.sleep(2 * requeuing.GRACE_SECONDS)
    assert len(served.node.applied) == before


async def test_subscription_rejects_an_idempotency_key(served):
    socket = await served.client.ws_connect("/stream")
    await socket.receive()
    await socket.send_json([[1, "queue.consume", {}, {"idempotency_key": "a", "credit": 1}]])

    ((_, status, body),) = await socket.receive_json()

    assert (status, body["reason"]) == (400, "bad_request")
