"""Tests that `Client.queue` loses no messages and redelivers failed ones. `tests/released` covers the basics."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest

import mufakat
from tests.helpers import eventually


@dataclass
class Mail:
    to: str
    copies: int = 1


async def has_stats(queue: mufakat.Queue, **expected: int) -> bool:
    stats = await queue.stats()
    return {name: stats[name] for name in expected} == expected


async def test_peek_shows_the_client_that_holds_a_message(mk, other, key):
    queue = mk.queue(key)
    await queue.send_many(["consumed", "taken"])
    coming = queue.consume()
    had = [await anext(coming), await queue.take()]

    told = await other.ask("queue.peek", {"queue": key, "state": "in_flight"}, changes=False)

    assert [each["consumer"] for each in told["messages"]] == [mk.name] * len(had)
    await coming.aclose()


async def test_send_many_splits_messages_into_batches_that_a_node_accepts(mk, key):
    ids = await mk.queue(key).send_many("x" * 300_000 for _ in range(5))
    more = await mk.queue(key).send_many(range(2_500))

    assert len({*ids, *more}) == 2_505


async def test_consumer_cancelled_at_any_point_leaves_no_message_in_flight(mk, other, key):
    """Cancels after each loop iteration. Compare taskiq-redis#130 and celery#10302."""
    queue = mk.queue(key)
    await queue.send("a")

    async def work() -> None:
        async for message in queue.consume():
            async with message:
                await asyncio.sleep(0.01)
            return

    for turns in count():
        task = asyncio.create_task(work())
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await eventually(lambda: has_stats(other.queue(key), in_flight=0))
        if not await has_stats(queue, ready=1):
            # The message was processed before the cancellation.
            break
        if turns == 60:
            break


async def test_scheduled_message_arrives_on_time_unless_it_is_cancelled(mk, key):
    queue = mk.queue(key)
    soon = datetime.now(UTC).astimezone() + timedelta(seconds=0.5)
    dropped, kept = await queue.send_many(["dropped", "kept"], at=soon)

    assert await queue.cancel(dropped, "unknown id", dropped) == {dropped: "cancelled", "unknown id": "not_found"}
    message = await queue.take(wait=10)

    assert (message.id, datetime.now(UTC) >= soon) == (kept, True)
    await message.ack()
    assert await queue.take() is None


async def test_cancelling_a_message_stops_its_handler(mk, other, key):
    """The message counts as lost, and is not redelivered."""
    queue = mk.queue(key, visibility=0.6)
    sent = await queue.send("a")
    is_stopped = False

    async for message in queue.consume():
        async with message:
            assert await other.queue(key).cancel(sent) == {sent: "in_flight"}
            try:
                await asyncio.sleep(60)
            except asyncio.CancelledError:
                is_stopped = True
                raise
        break

    assert (is_stopped, message.lost) == (True, True)
    await eventually(lambda: has_stats(queue, in_flight=0, ready=0, purged_total=1))


async def test_payloads_are_converted_to_the_requested_type(mk, key):
    """A payload of the wrong type becomes a dead letter and does not block the consumer."""
    queue = mk.queue(key)
    await queue.send({"too": "late"})
    await queue.send(Mail("arya@example.org"))

    async for message in queue.consume(type=Mail):
        async with message:
            assert message.payload == Mail("arya@example.org")
        break

    (dead,) = await eventually(queue.dead.list)
    assert dead.payload == {"too": "late"}


async def test_redrive_with_an_empty_list_moves_no_messages(mk, key):
    """A program may pass the result of a search that found no dead letters."""
    assert await mk.queue(key).dead.redrive([]) == 0


async def test_messages_of_a_message_group_are_processed_one_at_a_time(mk, key):
    """This holds for any concurrency. A failed message is redelivered before the next message."""
    queue, done = mk.queue(key), []
    await queue.send_many(range(4), group="customer-7")
    in_progress = 0

    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        async for message in queue.consume(concurrency=4):
            assert in_progress == 0
            in_progress += 1

            async def work(message: mufakat.Message[int] = message) -> None:
                nonlocal in_progress
                in_progress -= 1
                if message.payload == 1 and message.delivery == 1:
                    await message.nack(0.01, reason="not yet")
                else:
                    done.append(message.payload)
                    await message.ack()

            await group.create_task(work())
            if len(done) == 4:
                break

    assert done == [0, 1, 2, 3]


async def test_follow_up_messages_are_enqueued_with_the_ack(mk, key):
    """The test also checks that a `dedup_id` prevents a duplicate while the message exists."""
    queue, next_queue = mk.queue(key), mk.queue(f"{key}-next")
    first = await queue.send("order", dedup_id="order-1")
    assert await queue.send("order", dedup_id="order-1") == first
    message = await queue.take()
    assert message is not None

    assert await message.ack(then=[next_queue.draft("invoice", priority=3), queue.draft("thanks", delay=60.0)])

    assert await queue.take() is None
    invoice = await next_queue.take()
    assert invoice is not None and invoice.payload == "invoice"


@pytest.mark.parametrize("payload", [object(), "x" * (2 << 20)], ids=["no JSON", "too large"])
async def test_message_stays_unsettled_if_its_follow_up_is_rejected(mk, key, payload):
    """The program can still nack it, and need not wait for the visibility timeout."""
    queue = mk.queue(key)
    await queue.send("order")
    message = await queue.take()
    assert message is not None

    with pytest.raises((TypeError, mufakat.Refused)):
        await message.ack(then=[queue.draft(payload)])

    assert await message.nack()
    again = await queue.take()
    assert again is not None and again.delivery == 2
    assert await again.ack()


async def test_dead_letters_record_the_failure_reason(mk, key):
    """Without an explicit reason, the handler's exception is recorded."""
    queue = mk.queue(key)
    await queue.configure(max_deliveries=1)
    await queue.send_many(["rejected", "failed"])

    async for message in queue.consume():
        if message.payload == "rejected":
            await message.reject(reason="no such address")
            continue
        try:
            async with message:
                raise ValueError("greylisted")
        except ValueError:
            break

    dead = await queue.dead.list()
    assert [(each.reason, each.consumer) for each in dead] == [
        ("no such address", mk.name), ("ValueError: greylisted", mk.name),
    ]  # fmt: skip


async def test_headers_are_delivered_with_the_payload(mk, key):
    """Dead letters keep their headers, even in a separate dead letter queue."""
    queue, failed = mk.queue(key), mk.queue(f"{key}-failed")
    await queue.configure(dead_letter_queue=failed.name, labels={"team": "mail"})
    await queue.send("a", headers={"trace": "4bf9"})
    await queue.send_many(["b"])
    messages = await queue.take_many(2)
    await messages[0].reject()
    moved = await failed.take()
    assert moved is not None
    await moved.reject()

    assert [message.headers for message in messages] == [{"trace": "4bf9"}, {}]
    assert [each.headers for each in await failed.dead.list()] == [{"trace": "4bf9"}]
    assert (await queue.stats())["settings"]["labels"] == {"team": "mail"}
