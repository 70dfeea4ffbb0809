"""Tests that a cancelled job has its place in a limited queue exactly while it runs."""

import asyncio
import time
from contextlib import aclosing

import pytest
from taskiq.receiver import Receiver

import mufakat.sync
from mufakat.taskiq import MufakatBroker
from tests.helpers import eventually
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import STALE, concurrently, first_of, given, scripted

CANCELLED = {"ok": False, "reason": "message_cancelled"}
VISIBILITY_S = 3
#: A cancelled job continues for several visibility timeouts.
LINGER_S = 10
#: The simulated time from the end of a job to the start of the next one is below this.
SLACK_S = 0.1


async def by_async_worker(cluster, mk, note):
    @mk.queue("q").worker
    async def job(name):
        note(name, "start")
        try:
            await asyncio.sleep(1_000 * (name == "first"))
        finally:
            await asyncio.sleep(LINGER_S * (name == "first"))
            note(name, "end")

    await mk.queue("q").send_many(["first", "second"])
    await mk.run()


async def by_thread(cluster, mk, note, error=None):
    @mk.queue("q").worker
    def job(name):
        note(name, "start")
        time.sleep(LINGER_S * (name == "first"))
        note(name, "end")
        if error is not None and name == "first":
            raise error

    await mk.queue("q").send_many(["first", "second"])
    await mk.run()


async def by_failing_thread(cluster, mk, note):
    await by_thread(cluster, mk, note, ValueError("failed"))


async def by_taskiq(cluster, mk, note):
    broker = MufakatBroker(cluster.addresses, queue_name="q")

    @broker.task("job")
    async def job(name):
        note(name, "start")
        await asyncio.sleep(LINGER_S * (name == "first"))
        note(name, "end")

    try:
        await job.kiq("first")
        await job.kiq("second")
        await Receiver(broker, max_async_tasks=4, run_startup=False).listen(asyncio.Event())
    finally:
        await broker.shutdown()


@pytest.mark.long
@pytest.mark.parametrize("consume", [by_async_worker, by_thread, by_failing_thread, by_taskiq])
@pytest.mark.catches("stopped_job_keeps_its_place")
@simulated
async def test_next_job_starts_when_the_cancelled_one_has_ended(cluster, mk, consume):
    queue, times = mk.queue("q"), {}
    await queue.configure(concurrency=1, visibility=VISIBILITY_S)

    async with concurrently(consume(cluster, mk, lambda *event: times.setdefault(event, time.monotonic()))):
        await asyncio.sleep(0.5)
        page = await mk.ask("queue.peek", {"queue": "q", "state": "in_flight"}, changes=False)
        await queue.cancel(page["messages"][0]["msg_id"])
        await asyncio.sleep(LINGER_S + VISIBILITY_S)

    assert 0 < times["second", "start"] - times["first", "end"] < SLACK_S
    assert await has_stats(queue, in_flight=0, dead=0, purged_total=1, acknowledged_total=1)


@pytest.mark.long
@simulated
async def test_message_that_the_program_keeps_but_never_settles_does_not_block_the_queue(cluster, mk):
    queue = mk.queue("q")
    await queue.configure(concurrency=1, visibility=VISIBILITY_S)
    await queue.send_many(["first", "second"])
    first = await queue.take()

    await queue.cancel(first.id)

    assert "second" == (await queue.take(wait=2 * VISIBILITY_S)).payload
    assert first.lost


@pytest.mark.parametrize("end", ["ack", "nack", "reject", "drop"])
async def test_cancelled_message_outside_a_block_is_removed_by_one_nack(end):
    async with scripted(queue_deq=given(), queue_extend=CANCELLED) as (client, node):
        message = await client.queue("q").take()
        await message.renew()

        if end != "drop":
            assert not await getattr(message, end)()
        del message
        await node.wait_asked("queue.nack")

    assert [{"msg_id": "1", "receipt": "1"}] == [each.body for each in node.of("queue.nack")]
    assert [] == node.of("queue.ack") + node.of("queue.reject")


async def test_buffered_message_is_removed_at_once():
    def extend(asked):
        return CANCELLED if asked.body["msg_id"] == "2" else {}

    async with (
        scripted(queue_extend=extend) as (client, node),
        aclosing(client.queue("q", visibility=0.06).consume(concurrency=2)) as messages,
    ):
        running = await first_of(messages, node, "running", "buffered")

        assert "2" == (await node.wait_asked("queue.nack")).body["msg_id"]
        assert not running.lost


@pytest.mark.long
@simulated
async def test_suspect_that_is_cancelled_before_it_starts_frees_its_place_at_once(cluster, mk):
    queue = mk.queue("q")
    await queue.configure(concurrency=1, visibility=VISIBILITY_S)
    suspect_id, _ = await queue.send_many(["suspect", "second"])
    for _ in range(2):
        await mk.ask("queue.deq", {"queue": "q", "visibility": 0.1, "wait": 5})
    await mk.queue("other").send("running")

    async def run_other_job():
        async with aclosing(mk.queue("other").consume()) as others, await anext(others):
            await asyncio.sleep(LINGER_S)

    async with concurrently(run_other_job()), aclosing(queue.consume()) as messages:
        await asyncio.sleep(0.5)
        coming = asyncio.create_task(anext(messages))
        await asyncio.sleep(0.5)
        assert await has_stats(queue, in_flight=1, delivered_total=3) and not coming.done(), "the suspect waits"

        await queue.cancel(suspect_id)

        assert "second" == (await asyncio.wait_for(coming, VISIBILITY_S / 2)).payload


async def test_extensions_end_when_the_node_has_removed_the_cancelled_message():
    """A cancelled message is removed if it times out, for example while its consumer is frozen."""
    async with scripted(queue_deq=given(), queue_extend=CANCELLED) as (client, node):
        message = await client.queue("q").take()
        message.on_entered()
        await message.renew()
        assert message.lost and message.is_held

        node.script["queue_extend"] = STALE
        await message.renew()

        assert not message.is_held and not await message.ack()
    assert [] == node.of("queue.nack")


async def test_blocking_block_keeps_its_message_until_it_ends():
    def work(node):
        with mufakat.sync.connect(node.address) as client:
            message = client.queue("q").take()
            with message:
                message.extend(30)
                assert message.lost and message._message.is_held
            assert not message._message.is_held

    async with scripted(queue_deq=given(), queue_extend=CANCELLED) as (_, node):
        await asyncio.to_thread(work, node)

        await eventually(lambda: node.of("queue.nack"))
