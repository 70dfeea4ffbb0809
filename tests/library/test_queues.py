"""Tests that `Client.queue` loses no messages and redelivers failed ones. `tests/released` covers the basics."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

import mufakat
from tests.helpers import eventually
from tests.library.queue_tools import has_stats
from tests.library.scripted import scripted


@dataclass
class Mail:
    to: str
    copies: int = 1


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

    for turns in range(61):
        task = asyncio.create_task(work())
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await eventually(lambda: has_stats(other.queue(key), in_flight=0))
        if not await has_stats(queue, ready=1):
            # The message was processed before the cancellation.
            break


async def test_cancel_returns_one_result_for_each_distinct_id(mk, key):
    sent = await mk.queue(key).send("a")

    assert await mk.queue(key).cancel(sent, "unknown id", sent) == {sent: "cancelled", "unknown id": "not_found"}


async def test_cancel_spares_dead_letters_and_the_messages_of_other_queues(mk, key):
    queue, other = mk.queue(key), mk.queue(f"{key} other")
    dead, foreign = await queue.send("a"), await other.send("b")
    await (await queue.take()).reject()

    assert await queue.cancel(dead, foreign) == {dead: "not_found", foreign: "not_found"}
    assert await has_stats(queue, dead=1)
    assert await has_stats(other, ready=1)


async def test_group_concurrency_can_be_unset(mk, key):
    queue = mk.queue(key)
    await queue.configure(group_concurrency=3)

    await queue.configure(group_concurrency="default")

    assert (await queue.stats())["settings"]["group_concurrency"] == 1


async def test_cancelled_job_sends_no_follow_ups(mk, key, caplog):
    queue, pages = mk.queue(key), mk.queue(f"{key}-pages")
    sent = await queue.send("contract")

    async with await queue.take() as message:
        await queue.cancel(sent)
        assert not await message.ack(then=[pages.draft(1)])

    assert message.lost
    assert "follow-up messages were not sent" in caplog.text
    assert await has_stats(queue, in_flight=0, ready=0)
    assert await has_stats(pages, ready=0)


@pytest.mark.parametrize(
    "call",
    [lambda q: q.purge(), lambda q: q.dead.list(), lambda q: q.dead.redrive(), lambda q: q.move("other")],
    ids=["purge", "list", "redrive", "move"],
)
async def test_missing_queue_is_refused(mk, key, call):
    with pytest.raises(mufakat.Refused, match="There is no queue") as raised:
        await call(mk.queue(key))

    assert raised.value.reason == "not_found"


@pytest.mark.long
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
    """A payload of the wrong type fails its attempt, and does not block the consumer."""
    queue = mk.queue(key, retry=mufakat.Backoff(max_attempts=1))
    await queue.send({"too": "late"})
    await queue.send(Mail("arya@example.org"))

    async for message in queue.consume(type=Mail):
        async with message:
            assert (message.payload, message.headers) == (Mail("arya@example.org"), {})
        break

    (dead,) = await eventually(queue.dead.list)
    assert dead.payload == {"too": "late"}


async def test_redrive_with_an_empty_list_moves_no_messages(mk, key):
    """A program may pass the result of a search that found no dead letters."""
    assert await mk.queue(key).dead.redrive([]) == 0


async def test_options_of_a_message_reach_the_cluster():
    """`tests/services` tests the effect of each option."""
    options = {"priority": 3, "group": "customer-7", "headers": {"trace": "4bf9"}}
    at = datetime(2100, 1, 1, tzinfo=UTC)
    async with scripted(queue_enq_batch={"msg_ids": ["1"]}) as (client, node):
        await client.queue("q").send(1, at=at, **options)
        await client.queue("q").send_many([1], at=at, **options)
        draft = client.queue("q").draft(1, at=at, **options)

    (batched,) = node.asked[1].body["messages"]
    for body in (node.asked[0].body, batched, draft.body):
        assert {name: body[name] for name in options} == options
        assert body["not_before"] == at.isoformat()


@pytest.mark.parametrize("payload", [object(), "x" * (2 << 20)], ids=["no JSON", "too large"])
async def test_message_stays_unsettled_if_its_follow_up_is_rejected(mk, key, payload):
    """The program can still nack it, and need not wait for the visibility timeout."""
    queue = mk.queue(key)
    await queue.send("order")
    message = await queue.take()

    with pytest.raises((TypeError, mufakat.Refused)):
        await message.ack(then=[queue.draft(payload)])

    assert await message.nack()
    again = await queue.take()
    assert again.delivery == 2
    assert await again.ack()


async def test_dead_letter_records_the_exception_of_its_handler(mk, key):
    queue = mk.queue(key)
    await queue.configure(max_deliveries=1)
    await queue.send("a")

    with pytest.raises(ValueError, match="greylisted"):
        async with await anext(queue.consume()):
            raise ValueError("greylisted")

    (dead,) = await queue.dead.list()
    assert (dead.reason, dead.consumer) == ("ValueError: greylisted", mk.name)


@pytest.mark.parametrize("frames", [1, 40])
@pytest.mark.parametrize("detail", ["", "SELECT 1\n" * 500, "\udcff"], ids=["short", "long", "surrogate"])
async def test_long_traceback_keeps_its_start_and_its_exception(mk, key, frames, detail):
    start, frame = "Traceback (most recent call last):\n", '  File "/srv/mail.py", line 41, in send\n    deliver()\n'
    end = '  File "/srv/smtp.py", line 7, in deliver\n    raise error\nValueError: greylisted\n'
    queue = mk.queue(key)
    await queue.send("a")

    await (await queue.take()).reject(reason=start + frame * frames + end + detail)

    (dead,) = await queue.dead.list()
    assert dead.reason.startswith(start + frame)
    assert (frame if frames == 1 else "\n  ...\n") + end in dead.reason


async def test_date_in_the_past_causes_a_warning_and_no_delay(mk, key, caplog):
    queue, past = mk.queue(key), datetime(2020, 12, 24, 8, tzinfo=UTC)
    warning = "The date 2020-12-24T08:00:00+00:00 is in the past, so the message is not delayed."

    await queue.send(1, at=past)
    await queue.send_many([2, 3], at=past)
    logged = [each.getMessage() for each in caplog.records if each.name == "mufakat"]
    assert logged == [f"queue {key!r}: {warning}"] * 2

    assert await (await queue.take()).ack(then=[queue.draft(4, at=past), queue.draft(5, delay=60)])
    assert caplog.text.count(warning) == 3
    assert await has_stats(queue, ready=3, delayed=1)
