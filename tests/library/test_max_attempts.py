"""Tests that `max_attempts` holds after crashes, and that a crash does not count against other messages."""

import asyncio
import sys

import pytest

import mufakat
from tests.helpers import eventually
from tests.library.queue_tools import has_stats, working
from tests.library.scripted import concurrently, given, scripted

ONCE = mufakat.Backoff(max_attempts=1)

CRASHES = """
import asyncio, os, sys, mufakat
client = mufakat.connect(sys.argv[1])

@client.queue(sys.argv[2], visibility=2).worker(retry=mufakat.Backoff(max_attempts=1))
async def work(name):
    if name == "poison":
        os._exit(9)

asyncio.run(client.run())
"""


@pytest.mark.parametrize(
    ("others", "crashes"),
    [pytest.param(0, 1, marks=pytest.mark.long), pytest.param(3, 3, marks=pytest.mark.nightly)],
)
async def test_only_the_message_that_crashes_its_last_attempt_is_dead(node, other, key, others, crashes):
    queue = other.queue(key)
    await queue.send_many(["poison", *range(others)])

    for _ in range(crashes):
        worker = await asyncio.create_subprocess_exec(sys.executable, "-c", CRASHES, node, key)
        assert 9 == await worker.wait()
        await eventually(lambda: has_stats(queue, in_flight=0))

    (dead,) = await queue.dead.list()
    assert ("poison", "the consumer crashed or disconnected during the last attempt") == (dead.payload, dead.reason)
    queue.worker(retry=ONCE)(str)
    async with concurrently(other.run()):
        await eventually(lambda: has_stats(queue, acknowledged_total=others, dead=1))


async def test_last_attempt_is_marked_only_while_it_runs_alone():
    marks_at_start = []

    async def work(_: int) -> None:
        marks_at_start.append([(each.body["msg_id"], each.body["last_attempt"]) for each in node.of("queue.extend")])
        await asyncio.Event().wait()

    async with working(work, visibility=3600, retry=ONCE) as (_, node):
        await eventually(lambda: marks_at_start)
        await node.of("queue.consume")[0].answer(100, event="message", position="", data=given(message="2"))
        await eventually(lambda: len(marks_at_start) == 2)

    assert [[("1", True)], [("1", True), ("1", False)]] == marks_at_start


async def test_message_of_a_consume_loop_removes_the_mark():
    async def work(_: int) -> None:
        await asyncio.Event().wait()

    async with scripted() as (client, node):
        client.queue("q", visibility=3600).worker(retry=ONCE)(work)
        async with concurrently(client.run()):
            await node.deliver(7)
            await node.wait_asked("queue.extend")
            async with concurrently(anext(client.queue("other").consume())) as receiving:
                await node.wait_asked("queue.consume", 2)
                await node.of("queue.consume")[1].answer(100, event="message", position="", data=given(message="2"))
                await receiving

        assert [True, False] == node.values_of("queue.extend", "last_attempt")


async def test_earlier_attempt_needs_no_extra_request():
    async with working(str, retry=mufakat.Backoff(max_attempts=2)) as (_, node):
        await node.wait_asked("queue.ack")

    assert not node.of("queue.extend")


async def test_last_attempt_runs_on_a_node_that_cannot_mark_it():
    refusal = (400, {"reason": "bad_request", "detail": "Unknown field."})
    async with scripted(queue_extend=lambda asked: refusal if "last_attempt" in asked.body else {}) as (client, node):
        client.queue("q").worker(retry=ONCE)((done := []).append)
        async with concurrently(client.run()):
            await node.deliver(7)
            await node.wait_asked("queue.ack")

    assert [7] == done


async def test_shutdown_before_the_last_attempt_starts_does_not_count_it():
    async with scripted(queue_extend=None) as (client, node):
        client.queue("q").worker(retry=ONCE)(str)
        async with concurrently(client.run()):
            await node.deliver(7)
            await node.wait_asked("queue.extend")

    assert [True] == node.values_of("queue.nack", "unseen")


async def test_last_attempt_that_a_shutdown_interrupts_runs_again(other, key):
    queue, starts = other.queue(key), asyncio.Queue()
    await queue.send(7)

    @queue.worker(retry=ONCE)
    async def work(payload: int) -> None:
        starts.put_nowait(payload)
        await asyncio.Event().wait()

    for _ in range(2):
        async with concurrently(other.run()):
            assert 7 == await starts.get()


async def test_worker_warns_if_the_queue_allows_fewer_attempts(other, key, caplog):
    for attempts in (20, 50):
        other.queue(key).worker(retry=mufakat.Backoff(max_attempts=attempts))(str)

    async with concurrently(other.run()):
        await eventually(lambda: f"max_attempts=50, but queue {key!r} allows only 20 deliveries" in caplog.text)

    assert "max_attempts=20" not in caplog.text
