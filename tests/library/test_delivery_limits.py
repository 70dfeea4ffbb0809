"""Tests that the library sets delivery limits and holds, and that its jobs start when they are delivered."""

import asyncio
import pickle
import threading
import time
from contextlib import aclosing
from itertools import pairwise

import pytest
from taskiq.receiver import Receiver

import mufakat
import mufakat.sync
import mufakat.testing
from mufakat import Backoff, GroupLimits, Hold, queue_admin
from mufakat.outcomes import Reject
from mufakat.taskiq import MufakatBroker
from tests.helpers import eventually
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import concurrently, given, scripted

#: The simulated time from a delivery to the start of its job is below this.
SLACK_SECONDS = 0.1


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda queue: queue.configure(per_second="100/m"), TypeError, "100 / 60"),
        (lambda queue: queue.configure(group_per_second=float("inf")), ValueError, "0 means no limit"),
        (lambda queue: queue.configure(per_second=float("nan")), ValueError, "finite"),
        (lambda queue: queue.configure(concurrency=2.5), TypeError, "an integer"),
        (lambda queue: queue.configure(group_concurrency=True), TypeError, "an integer"),
        (lambda queue: queue.configure_group("a", burst=-1), ValueError, "0 restores the default"),
        (lambda queue: queue.configure_group("a"), ValueError, "reset_group"),
        (lambda queue: queue.configure_group("a", paused="no"), TypeError, "True or False"),
        (lambda queue: queue.configure_group(None, concurrency=1), TypeError, "`group`"),
        (lambda queue: queue.reset_group(""), ValueError, "`group` is empty"),
        (lambda _: Hold(0, "queue"), ValueError, "above 0"),
        (lambda _: Hold(1e9, "queue"), ValueError, "at most"),
        (lambda _: Hold("30", "queue"), TypeError, "`seconds`"),
        (lambda _: Hold(30, "acme"), ValueError, '"group" or "queue"'),
    ],
)
async def test_bad_arguments_are_rejected_without_a_request(call, error, text, nowhere):
    with pytest.raises(error, match=text):
        await call(mufakat.connect(nowhere).queue("q"))


def test_hold_can_come_from_another_process():
    assert "the group must wait for 3 s" == str(pickle.loads(pickle.dumps(Hold(3, "group"))))


async def test_settings_and_exceptions_are_set_listed_and_reset(mk, key, monkeypatch):
    monkeypatch.setattr(queue_admin, "EXCEPTIONS_PAGE_MAX", 1)
    queue = mk.queue(key)
    limits = {name: number for number, name in enumerate(sorted(queue_admin.LIMIT_SETTINGS), 2)}

    await queue.configure(**limits)
    await queue.configure_group("b", paused=True)
    await queue.configure_group("a", concurrency=0, per_second=0.5, burst=2)
    await queue.configure_group("c", concurrency=9)
    await queue.reset_group("c")

    assert limits.items() <= (await queue.stats())["settings"].items()
    assert [GroupLimits("a", 0, 0.5, 2), GroupLimits("b", paused=True)] == await queue.exceptions()


@pytest.mark.nightly
@pytest.mark.cluster
def test_sync_client_uses_limits_and_holds_in_a_new_test_cluster():
    with mufakat.testing.cluster(nodes=1) as cluster, mufakat.sync.connect(cluster.addresses) as mk:
        queue = mk.queue("q")
        queue.configure_group("a", concurrency=2)
        queue.send_many([1, 2], group="a")

        assert queue.take().nack(3_600, hold="group")
        assert queue.take() is None
        assert [("a", 2, True)] == [(each.group, each.concurrency, each.held_for > 0) for each in queue.exceptions()]
        queue.reset_group("a")
        assert [] == queue.exceptions()


# Holds


@pytest.mark.long
@pytest.mark.nightly_except("1-group-*")
@pytest.mark.parametrize(("scope", "at_once"), [("group", {"b1", "b2"}), ("queue", set())])
@pytest.mark.parametrize("max_attempts", [1, 2])
@simulated
async def test_hold_stops_its_scope_and_uses_no_attempt(cluster, mk, scope, at_once, max_attempts):
    queue, started = mk.queue("q"), []
    await queue.configure(group_concurrency=0)
    for name in ("a1", "a2", "b1", "b2"):
        await queue.send(name, group=name[0])

    @queue.worker(concurrency=1, retry=Backoff(max_attempts=max_attempts))
    async def work(name: str) -> None:
        started.append(name)
        if len(started) == 1:
            raise Hold(5, scope)

    async with concurrently(mk.run()):
        await asyncio.sleep(4.9)
        assert at_once == set(started[1:])
        await asyncio.sleep(1)

    assert ["a1", "a1", "a2", "b1", "b2"] == sorted(started)
    assert [] == await queue.dead.list()


@pytest.mark.long
@simulated
async def test_hold_in_a_task_group_takes_effect(cluster, mk):
    queue = mk.queue("q")
    await queue.send(1)

    async def slow_down(seconds):
        raise Hold(seconds, "queue")

    with pytest.raises(ExceptionGroup):
        async with await queue.take(), asyncio.TaskGroup() as tasks:
            tasks.create_task(slow_down(5))
            tasks.create_task(slow_down(30))

    assert 29 < (await queue.stats())["held_for_s"] <= 30


@pytest.mark.long
@simulated
async def test_rejected_message_becomes_a_dead_letter_although_its_hold_is_refused(cluster, mk, caplog):
    queue = mk.queue("q")
    await queue.send(1)

    with pytest.raises(ExceptionGroup):
        async with await queue.take():
            raise ExceptionGroup("both", [Hold(1, "group"), Reject("gone")])

    assert 1 == (await queue.stats())["dead"]
    assert "The message is a dead letter, but nothing else waits." in caplog.text


@pytest.mark.long
@simulated
async def test_hold_without_a_group_delays_only_its_message_and_warns(cluster, mk, caplog):
    queue, started = mk.queue("q"), []
    await queue.send_many([1, 2])

    @queue.worker(concurrency=1)
    async def work(number: int) -> None:
        started.append(number)
        if len(started) == 1:
            raise Hold(2, "group")

    async with concurrently(mk.run()):
        await asyncio.sleep(1.9)
        assert [1, 2] == started
        await asyncio.sleep(0.5)

    assert [1, 2, 1] == started
    assert "cannot hold its group: The message has no message group" in caplog.text


async def test_invalid_hold_leaves_the_message_unsettled(other, key):
    await other.queue(key).send(1)
    message = await other.queue(key).take()

    with pytest.raises(ValueError, match=r"`delay` is 0.*above 0"):
        await message.nack(hold="queue")
    with pytest.raises(ValueError, match="`hold` is True"):
        await message.nack(1, hold=True)
    assert await message.ack()


@pytest.mark.parametrize("is_in_background", [False, True])
async def test_rejected_hold_is_reported_and_requeues_the_message(is_in_background, caplog):
    answer = 400, {"reason": "bad_request", "detail": "The message has no message group."}
    async with scripted(queue_deq={"messages": [given()]}, queue_nack=None) as (client, node):
        message = await client.queue("q").take()
        if is_in_background:
            async with concurrently(message.nack(7, hold="queue")):
                await node.wait_asked("queue.nack")
                node.script["queue_nack"] = lambda asked: answer if "hold" in asked.body else {}
            await eventually(lambda: "no message group" in caplog.text)
        else:
            node.script["queue_nack"] = lambda asked: answer if "hold" in asked.body else {}
            with pytest.raises(mufakat.Refused, match=r"no message group.*was requeued"):
                await message.nack(7, hold="queue")

        assert {"msg_id": "1", "receipt": "1", "delay": 7, "unseen": True, "snooze": True} == node.asked[-1].body


# Start times


async def by_worker(cluster, mk, job):
    mk.queue("q").worker(concurrency=4)(job)
    await mk.run()


async def by_worker_of_a_set(cluster, mk, job):
    mk.queues(["q", "other"]).worker(concurrency=4)(job)
    await mk.run()


async def by_plain_loop(cluster, mk, job):
    async with aclosing(mk.queue("q").consume()) as messages:
        async for message in messages:
            async with message:
                await job(message.payload)


async def by_loop_with_tasks(cluster, mk, job):
    async def handle(message: mufakat.Message) -> None:
        async with message:
            await job(message.payload)

    async with asyncio.TaskGroup() as tasks, aclosing(mk.queue("q").consume(concurrency=4)) as messages:
        async for message in messages:
            tasks.create_task(handle(message))


async def by_taskiq(cluster, mk, job):
    broker = MufakatBroker(cluster.addresses, queue_name="q")
    task = broker.register_task(job, "job")
    await mk.queue("q").purge()
    for number in range(12):
        await task.kiq(number)
    try:
        await Receiver(broker, max_async_tasks=4, run_startup=False).listen(asyncio.Event())
    finally:
        await broker.shutdown()


@pytest.mark.long
@pytest.mark.nightly_except("by_worker")
@pytest.mark.parametrize("consume", [by_worker, by_worker_of_a_set, by_plain_loop, by_loop_with_tasks, by_taskiq])
@simulated
async def test_jobs_start_at_the_rate_after_slow_jobs_end_together(cluster, mk, consume):
    queue, starts, go = mk.queue("q"), [], asyncio.Event()
    await queue.configure(per_second=2)
    await queue.send_many(range(12))

    async def job(number: int) -> None:
        starts.append(time.monotonic())
        await go.wait()

    async with concurrently(consume(cluster, mk, job)):
        await asyncio.sleep(5)
        assert await has_stats(queue, in_flight=len(starts))
        go.set()
        await asyncio.sleep(6)

    gaps = sorted(later - earlier for earlier, later in pairwise(starts))
    assert 12 == len(starts)
    # The longest gap is the wait for the slow jobs.
    assert 0.5 - SLACK_SECONDS < gaps[0] <= gaps[-2] < 0.5 + SLACK_SECONDS


async def test_worker_with_threads_receives_only_the_jobs_that_it_can_start(other, key):
    """`mufakat.sync` runs the same worker. The simulator cannot run its threads concurrently."""
    queue, started, go = other.queue(key), [], threading.Semaphore(0)
    await queue.configure(per_second=1_000)
    await queue.send_many(range(8))

    @queue.worker(concurrency=3)
    def work(number: int) -> None:
        started.append(number)
        go.acquire()

    async with concurrently(other.run()):
        try:
            await eventually(lambda: len(started) == 3)
            assert await has_stats(queue, in_flight=3, ready=5)
            go.release(3)
            await eventually(lambda: len(started) == 6)
            assert await has_stats(queue, delivered_total=6, ready=2)
        finally:
            go.release(8)
