"""Tests delivered messages when nodes fail or the program abandons them. `test_queues` has the other tests."""

import asyncio
import gc
from decimal import Decimal
from math import inf
from time import monotonic

import msgspec
import pytest

import mufakat
import mufakat.sync
from mufakat._connection import subscription
from mufakat._consuming import consumer as _consumer
from tests.helpers import eventually
from tests.library.scripted import (
    LATE,
    NO_LEADER,
    STALE,
    ReceivedRequest,
    ScriptedResponse,
    concurrently,
    first_of,
    given,
    scripted,
    two_nodes,
)


async def work_on_one(client: mufakat.Client, ends: asyncio.Event) -> object:
    """Handles one message until `ends` is set, checks that it was not lost, and returns its payload."""
    # The long visibility timeout rules out periodic extensions.
    async for message in client.queue("q", visibility=3600).consume():
        async with message:
            await ends.wait()
        assert not message.lost
        return message.payload
    raise AssertionError("the consumer never ends")


# Node failures


async def test_consumer_gets_more_messages_after_losing_one():
    """The loop variable still references the lost message while the loop waits for the next message."""
    async with scripted(queue_extend=STALE) as (client, node):
        began = asyncio.Event()

        async def work() -> None:
            async for message in client.queue("q").consume():
                async with message:
                    if message.payload == "first":
                        began.set()
                        await asyncio.Event().wait()
                    return

        working = asyncio.create_task(work())
        first = await node.deliver("first")
        await began.wait()

        # The client extends the message after the disconnect, and learns that it was requeued.
        await first.socket.close()

        second = await node.wait_asked("queue.consume", 2)
        assert second.options["credit"] == 1
        await second.push("second")
        await working


@pytest.mark.parametrize("is_notified", [True, False])
async def test_handler_continues_when_its_nodes_fail(is_notified):
    """Regression: each upgrade cancelled the jobs of healthy workers. The second node only receives extensions."""
    async with two_nodes() as (client, one, other):
        working = asyncio.create_task(work_on_one(client, ends := asyncio.Event()))
        await eventually(lambda: one.of("queue.consume") or other.of("queue.consume"))
        first, second = (one, other) if one.of("queue.consume") else (other, one)
        consumer = await first.deliver("first")
        if is_notified:
            await consumer.answer(503, reason="stopping", detail="Ask another node.")
        await consumer.socket.close()

        extended = await second.wait_asked("queue.extend")
        assert ("1", "1", True) == tuple(extended.body[name] for name in ("msg_id", "receipt", "consumed"))
        await extended.socket.close()

        await eventually(lambda: len(one.of("queue.extend") + other.of("queue.extend")) > 1)
        ends.set()
        assert "first" == await working


@pytest.mark.long
async def test_take_retries_with_the_remaining_wait_and_cancels_on_timeout():
    """Regression: messages were delivered after the caller had given up, and stayed hidden until they timed out."""
    async with two_nodes(**LATE) as (client, one, other):
        taking = asyncio.create_task(client.queue("q").take(wait=1))
        await eventually(lambda: one.asked or other.asked)
        stopping, staying = (one, other) if one.asked else (other, one)

        await asyncio.sleep(0.4)
        await stopping.asked[0].answer(503, reason="stopping", detail="Ask another node.")

        again = await staying.wait_asked("queue.deq")
        assert 0 < again.body["wait"] <= 0.6
        with pytest.raises(mufakat.MufakatError):
            await taking
        withdrawn = await staying.wait_asked("$cancel")
        assert {"of": again.number} == withdrawn.body
        await again.answer(**given(message="9"))
        assert "9" == (await staying.wait_asked("queue.nack")).body["msg_id"]


@pytest.mark.long
@pytest.mark.parametrize("has_message", [True, False])
async def test_consumer_logs_an_outage_once_and_the_recovery_once(has_message, monkeypatch, caplog):
    """Regression: workers were silent during an outage, and Celery workers logged two lines per second."""
    caplog.set_level("INFO", "mufakat")
    monkeypatch.setattr(subscription, "OUTAGE_SECONDS", 0.2)
    monkeypatch.setattr(subscription, "BEGUN_SECONDS", 60 if has_message else 0.2)
    serves = False

    def logged() -> list[str]:
        """Returns only the subscription's log messages. A Celery connection of another test may still be logging."""
        return [record.getMessage() for record in caplog.records if record.module == "subscription"]

    async with (
        scripted(queue_consume=lambda _: None if serves else NO_LEADER) as (client, node),
        concurrently(anext(client.queue("q").consume())),
    ):
        await eventually(lambda: len(logged()) == 2)
        await node.wait_asked("queue.consume", len(node.asked) + 2)
        assert [
            "queue.consume is switching to another node: There is no leader.",
            "queue.consume has no available node, and keeps retrying: There is no leader.",
        ] == logged()

        serves = True
        await node.wait_asked("queue.consume", len(node.asked) + 1)
        if has_message:
            await node.asked[-1].push(1)

        await eventually(lambda: "queue.consume has reconnected" == logged()[-1])
        assert 3 == len(logged())


@pytest.mark.long
async def test_consumer_respects_the_retry_delay_of_an_overloaded_node():
    times: list[float] = []

    def consume(_: ReceivedRequest) -> ScriptedResponse:
        times.append(monotonic())
        return (429, {"reason": "overloaded", "detail": "", "retry_after_s": 0.5}) if len(times) == 1 else None

    async with scripted(queue_consume=consume) as (client, node), concurrently(anext(client.queue("q").consume())):
        await node.wait_asked("queue.consume", 2)

    assert times[1] - times[0] >= 0.5


async def test_consumer_raises_within_the_call_timeout_if_it_cannot_start():
    async with scripted(timeout=0.1, queue_consume=NO_LEADER) as (client, _):
        with pytest.raises(mufakat.Unavailable, match="There is no leader"):
            await anext(client.queue("q").consume())


@pytest.mark.long
async def test_consumer_of_an_empty_queue_survives_a_node_failure(monkeypatch):
    """Regression: a consumer that had not received any event yet failed together with its first node."""
    monkeypatch.setattr(subscription, "BEGUN_SECONDS", 0.2)
    async with scripted(timeout=0.1) as (client, node), concurrently(anext(client.queue("q").consume())):
        consumer = await node.wait_asked("queue.consume")
        await asyncio.sleep(0.25)

        await consumer.socket.close()

        await node.wait_asked("queue.consume", 2)


# Delivered messages


async def test_ack_is_retried_after_its_caller_is_cancelled():
    """Regression: the message stayed in flight until its visibility timeout, and was then processed again."""
    async with scripted(queue_ack=None) as (client, node):
        message = await first_of(client.queue("q").consume(), node, 1)
        async with concurrently(message.ack()):
            first = await node.wait_asked("queue.ack")

        again = await node.wait_asked("queue.ack", 2)
        await again.answer()
        assert first.body == again.body


@pytest.mark.long
async def test_message_is_extended_after_its_consumer_is_closed():
    """A task that the consumer loop started may still be working on the message."""
    async with scripted() as (client, node):
        coming = client.queue("q", visibility=0.3).consume()
        async with await first_of(coming, node, 1):
            await coming.aclose()

            await node.wait_asked("queue.extend", 3)

        assert 1 == len(node.of("queue.ack"))


async def test_message_lost_inside_its_block_does_not_cancel_later_code():
    async with scripted(queue_extend=STALE) as (client, node):
        message = await first_of(client.queue("q").consume(), node, 1)

        async with message:
            await message.extend(30)

        assert message.lost
        await asyncio.sleep(0)


async def test_buffered_messages_are_extended_and_requeued_uncounted():
    """Regression: messages became dead letters although no program had seen them."""
    async with scripted() as (client, node):
        coming = client.queue("q", visibility=0.3).consume(concurrency=3)
        async with await first_of(coming, node, 1, 2, 3):
            await eventually(lambda: {"1", "2", "3"} == {*node.values_of("queue.extend", "msg_id")})

        # The generator is still open, as after a `break`: Python closes it only later.
        await client.close()

        assert {"2": True, "3": True} == {each.body["msg_id"]: each.body["unseen"] for each in node.of("queue.nack")}
        await coming.aclose()


async def test_message_that_arrives_after_the_consumer_closed_is_requeued():
    async with scripted() as (client, node):
        coming = client.queue("q").consume()
        await (await first_of(coming, node, 1)).ack()
        await coming.aclose()

        await node.of("queue.consume")[0].push("late")

        assert (await node.wait_asked("queue.nack")).body["unseen"]


async def test_buffered_message_that_was_lost_is_skipped():
    async with scripted(queue_extend=lambda asked: {"ok": asked.body["msg_id"] != "2"}) as (client, node):
        coming = client.queue("q", visibility=0.3).consume(concurrency=3)
        async with await first_of(coming, node, 1, 2, 3):
            await node.wait_asked("queue.extend", 3)

        assert 3 == (await anext(coming)).payload


@pytest.mark.parametrize(("text", "value"), [("1e999", inf), ("9" * 5000, Decimal("9" * 5000))])
async def test_huge_number_in_a_payload_does_not_break_the_connection(text, value):
    """Regression: each delivery of an undecodable payload broke the connection and failed all pending requests."""
    async with scripted() as (client, node):
        coming = client.queue("q").consume(concurrency=2)

        assert value == (await first_of(coming, node, msgspec.Raw(text.encode()), "good")).payload
        assert "good" == (await anext(coming)).payload
        assert 1 == node.streams


# Unsettled messages


@pytest.mark.parametrize("kind", ["asyncio", "sync"])
async def test_loop_that_never_settles_messages_gets_a_warning(kind, monkeypatch, caplog):
    """Regression: the loop hung silently forever."""
    monkeypatch.setattr(_consumer, "FORGOTTEN_SECONDS", 0.1)

    async def read() -> None:
        async for message in client.queue("q").consume():
            str(message.payload)

    def read_in_thread() -> None:
        for message in thread_client.queue("q").consume():
            str(message.payload)

    async with scripted() as (client, node):
        thread_client = mufakat.sync.connect(node.address)
        async with concurrently(read() if kind == "asyncio" else asyncio.to_thread(read_in_thread)):
            await node.deliver(1)

            await eventually(lambda: "is blocked by its 1 unacknowledged message" in caplog.text)
            await asyncio.to_thread(thread_client.close)


@pytest.mark.long
async def test_finished_consumers_are_garbage_collected():
    """Regression: a program that took one message per request accumulated thousands of idle consumers."""
    async with scripted(queue_deq=given()) as (client, node):
        for _ in range(10):
            message = await client.queue("q", visibility=3600).take()
            await message.ack()
        for is_closed_inside in (True, False):
            coming = client.queue("q", visibility=3600).consume()
            node.asked.clear()
            async with await first_of(coming, node, 1):
                if is_closed_inside:
                    await coming.aclose()
            await coming.aclose()
            await node.of("queue.consume")[0].answer(499, reason="cancelled")
        # This round trip ensures that the client has received the previous response.
        await client.ask("queue.ack")

        del message, coming
        gc.collect()

        assert not client.holders


# Closing the client


@pytest.mark.parametrize("is_inside", [True, False])
async def test_taken_message_is_lost_when_its_client_closes(is_inside):
    """The handler is stopped, because the message will be redelivered after its visibility timeout. But a handler
    that closes the client itself is not cancelled during that call."""
    began, was_closed = asyncio.Event(), asyncio.Event()
    async with scripted(queue_deq=given()) as (client, _):
        message = await client.queue("q").take()

        async def stay() -> None:
            async with message:
                began.set()
                if is_inside:
                    await client.close()
                    was_closed.set()
                await asyncio.Event().wait()

        async with concurrently(stay()) as staying, asyncio.timeout(5):
            await began.wait()
            if is_inside:
                await was_closed.wait()
            else:
                await client.close()
                await staying
        assert message.lost
