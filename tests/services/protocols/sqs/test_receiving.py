"""Tests retries, limits, outages and receipt handles in situations that Amazon does not document."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader, OutcomeUnknown
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.protocols.sqs import deliveries
from mufakat_server.services.queue.local import consuming
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, EnqueueBatch, Receive
from mufakat_server.services.queue.replicated.model.messages import DONE
from tests.helpers import eventually
from tests.services.protocols.sqs.documented.queues import redrive
from tests.services.protocols.sqs.server import code_of
from tests.services.queue.driver import Driver

RETRY = {"ReceiveRequestAttemptId": "attempt"}


def limit_in_flight(sqs, count):
    sqs.node.log.apply(SetLimits((("in_flight_per_queue_max", count),)))


async def test_attempt_that_found_nothing_or_timed_out_is_a_new_receive(sqs):
    url = await sqs.fifo_with()
    assert await sqs.bodies(url, **RETRY) == []
    await sqs.fifo_with("a1")
    (first,) = await sqs.received(url, **RETRY)
    sqs.node.log.advance(30_000)

    (second,) = await sqs.received(url, **RETRY)

    assert (second["Body"], second["Attributes"]["ApproximateReceiveCount"]) == ("a1", "2")
    assert second["ReceiptHandle"] != first["ReceiptHandle"]


async def test_retry_never_returns_a_part_of_its_batch(sqs):
    """Otherwise the consumer would get a2 while a1 waits in the queue."""
    url = await sqs.fifo_with("a1", "a2")
    first, _ = await sqs.received(url, **RETRY)
    await sqs.give_back(url, first)

    assert await sqs.bodies(url, **RETRY) == []


async def test_retry_does_not_shorten_an_extended_timeout(sqs):
    url = await sqs.fifo_with("a1")
    (message,) = await sqs.received(url, **RETRY)
    await sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=100)

    assert await sqs.bodies(url, **RETRY) == ["a1"]
    sqs.node.log.advance(99_000)
    assert await sqs.bodies(url) == []


async def test_retry_leaves_no_pending_work_outside_the_snapshot(sqs):
    """A replica that loads a snapshot would lack this work, and could serve message groups in another order."""
    url = await sqs.fifo_with("a1")
    for _ in range(2):
        sqs.node.log.advance(1_000)
        await sqs.received(url, **RETRY)

    store = sqs.node.machine.inner.store
    assert (store.dispatcher.changed_groups, store.changed_queues) == ({}, {})


async def test_empty_attempt_id_is_rejected(sqs):
    """Some programs send an empty string for "no id". All their receives would count as retries of one request."""
    with pytest.raises(sqs.exceptions.ClientError, match="parameter ReceiveRequestAttemptId is invalid"):
        await sqs.received(await sqs.fifo_with(), ReceiveRequestAttemptId="")


async def test_retry_may_have_other_parameters_but_gets_no_more_messages_than_it_asks_for(sqs):
    url = await sqs.fifo_with("a1", "a2")
    await sqs.received(url, **RETRY)

    assert await sqs.bodies(url, **RETRY, WaitTimeSeconds=1, VisibilityTimeout=60) == ["a1", "a2"]
    assert await sqs.bodies(url, **RETRY, MaxNumberOfMessages=1) == []


async def test_retry_gets_the_messages_of_an_attempt_that_waits_at_the_same_node(sqs):
    """The node has not noticed that the first connection is lost. The message wakes only that attempt."""
    url = await sqs.fifo_with()
    polls = [asyncio.create_task(sqs.bodies(url, **RETRY, WaitTimeSeconds=20)) for _ in range(2)]
    await eventually(lambda: local_queues(sqs.host).wait_lists.waiting == 2 and sqs.node.proposed >= 3)

    await sqs.fifo_with("a1")

    assert await asyncio.gather(*polls) == [["a1"], ["a1"]]


async def test_late_fifo_delete_keeps_the_message(sqs):
    url = await sqs.fifo_with("a1")
    (message,) = await sqs.received(url)
    await sqs.give_back(url, message)

    late = sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    assert await code_of(late) == "InvalidParameterValue"
    assert await sqs.bodies(url) == ["a1"]


async def test_late_delete_in_a_standard_queue_makes_the_job_done(sqs):
    url = await sqs.queue()
    sqs.node.log.apply(Configure("jobs", keep_ms=60_000))
    await sqs.send_message(QueueUrl=url, MessageBody="a")
    (message,) = await sqs.received(url)
    await sqs.give_back(url, message)

    await sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    assert [each.state for _, each in sqs.node.machine.inner.store.messages.items()] == [DONE]


async def test_fifo_delete_of_a_dead_letter_fails(sqs):
    await sqs.queue("dead.fifo", FifoQueue="true")
    url = await sqs.fifo_with("a1", RedrivePolicy=redrive("dead.fifo", maxReceiveCount=1))
    (message,) = await sqs.received(url)
    await sqs.give_back(url, message)

    with pytest.raises(sqs.exceptions.ClientError, match="has expired"):
        await sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


@pytest.mark.parametrize(("visibility_s", "first_s"), [(30, 29), (100, 60)])
async def test_retry_of_a_successful_fifo_delete_succeeds_after_the_first_timeout(sqs, visibility_s, first_s):
    url = await sqs.fifo_with("a1")
    (message,) = await sqs.received(url)
    handle = {"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]}
    await sqs.change_message_visibility(**handle, VisibilityTimeout=visibility_s)
    sqs.add_headers({"amz-sdk-invocation-id": "one"})

    for seconds in (first_s, 5):
        sqs.node.log.advance(seconds * 1_000)
        assert await sqs.delete_message(**handle) == {}


async def test_lagging_node_accepts_the_handle_of_a_moved_message(sqs, monkeypatch):
    dead = await sqs.queue("dead")
    url = await sqs.queue(RedrivePolicy=redrive(maxReceiveCount=1))
    await sqs.send_message(QueueUrl=url, MessageBody="1")
    (message,) = await sqs.received(url)
    lagging = Driver(sqs.node.machine.inner).restored().machine.store
    await sqs.give_back(url, message)
    (moved,) = await sqs.received(dead)
    monkeypatch.setattr(deliveries, "store_of", lambda node: lagging)

    await sqs.delete_message(QueueUrl=dead, ReceiptHandle=moved["ReceiptHandle"])

    assert len(sqs.node.machine.inner.store.messages) == 0
    assert moved["MessageId"] == message["MessageId"]


@pytest.mark.long
def test_sqs_clients_have_120000_messages_in_flight_until_the_limit_is_set():
    queue = Driver()
    for _ in range(121):
        queue(EnqueueBatch((("jobs", b"1", 0, 0, 0),) * 1_000))

    def count(command):
        return sum(len(queue(command).get("messages", ())) for _ in range(121))

    assert count(Dequeue("jobs", 1_000)) == 100_000
    queue.machine.limits.set([("in_flight_per_queue_max", 100_000)])
    assert count(Receive("jobs", 1_000)) == 0
    queue.machine.limits.set([("in_flight_per_queue_max", None)])
    assert count(Receive("jobs", 1_000)) == 20_000


@pytest.mark.long
async def test_long_poll_waits_at_the_limit_until_a_message_is_deleted(sqs, monkeypatch):
    monkeypatch.setattr(consuming, "RECHECK_S", 0.1)
    limit_in_flight(sqs, 1)
    url = await sqs.fifo_with("a1", "b1")
    (first,) = await sqs.received(url)
    proposed = sqs.node.proposed
    polling = asyncio.create_task(sqs.bodies(url, WaitTimeSeconds=20))
    await eventually(lambda: sqs.node.proposed > proposed + 1)

    await sqs.delete_message(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])

    assert await polling == ["b1"]
    assert sqs.node.proposed - proposed < 250, "one proposal per check, not a busy loop"


@pytest.mark.long
async def test_long_poll_survives_the_loss_of_the_leader(sqs):
    """An SDK would retry, but Celery workers exit on any 5xx response."""

    async def lose_the_leader(*_, **__):
        del sqs.node.propose
        raise OutcomeUnknown

    url = await sqs.queue()
    await sqs.send_message(QueueUrl=url, MessageBody="1")
    sqs.node.propose = lose_the_leader

    assert await sqs.bodies(url, WaitTimeSeconds=20) == ["1"]


async def test_short_poll_without_a_leader_fails_with_service_unavailable(sqs):
    url = await sqs.queue()
    sqs.node.unreadable = NoLeader()

    assert await code_of(sqs.received(url)) == "ServiceUnavailable"
