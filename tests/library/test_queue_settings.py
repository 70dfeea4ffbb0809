"""Tests which visibility timeout and backoff apply: those of the client, or those of the queue."""

import asyncio
from contextlib import aclosing, suppress

import pytest
from kombu import Connection

import mufakat
import mufakat.celery
import mufakat.sync
from mufakat.taskiq import MufakatBroker
from tests.library.brokers import url_of
from tests.library.queue_tools import due_in_s
from tests.library.scripted import concurrently, first_of, scripted


@pytest.fixture
async def configured(other: mufakat.Client, key: str) -> mufakat.Queue:
    queue = other.queue(key)
    await queue.configure(visibility=900, retry_delay=200)
    return queue


@pytest.mark.parametrize(
    ("options", "visibility", "delay"),
    [({"retry": mufakat.Backoff(first=50, jitter=0)}, 30, 50), ({"visibility": None, "retry": None}, 900, 200)],
)
async def test_settings_of_the_queue_apply_only_if_the_client_has_none(mk, configured, options, visibility, delay):
    await configured.send(1)

    with suppress(OSError):
        async with await anext(mk.queue(configured.name, **options).consume()):
            assert visibility / 2 < await due_in_s(configured, "in_flight") <= visibility
            raise OSError

    assert delay / 2 < await due_in_s(configured, "delayed") <= delay


async def test_sync_client_can_follow_the_queue(node, configured):
    await configured.send(1)

    with mufakat.sync.connect(node) as client, suppress(OSError):
        queue = client.queue(configured.name, visibility=None, retry=None)
        with await asyncio.to_thread(queue.take):
            assert 800 < await due_in_s(configured, "in_flight")
            raise OSError

    assert 100 < await due_in_s(configured, "delayed")


@pytest.mark.parametrize(("of_queue", "of_worker"), [({"retry": None}, {}), ({}, {"retry": None})])
async def test_worker_can_follow_the_queue(other, configured, of_queue, of_worker):
    await configured.send(0)
    other.queue(configured.name, **of_queue).worker(**of_worker)(lambda number: 1 / number)

    async with concurrently(other.run()):
        assert 100 < await due_in_s(configured, "delayed")


async def test_taskiq_can_follow_the_queue(node, configured):
    await configured.send("task")
    broker = MufakatBroker(node, queue_name=configured.name, visibility=None)

    async with aclosing(broker.listen()) as tasks:
        await anext(tasks)
        assert 800 < await due_in_s(configured, "in_flight")
    await broker.shutdown()


async def test_celery_can_follow_the_queue(node, configured):
    with Connection(url_of(node), transport_options={"visibility_timeout": None}) as connection:
        simple = connection.SimpleQueue(configured.name)
        simple.put("task")
        simple.get(timeout=10)

        assert 800 < await due_in_s(configured, "in_flight")


@pytest.mark.long
async def test_each_message_is_extended_at_the_pace_that_the_queue_reports():
    timeouts = {"1": 0.3, "2": 900}
    async with scripted(queue_extend=lambda asked: {"expires_in_s": timeouts[asked.body["msg_id"]]}) as (mk, node):
        coming = mk.queue("q", visibility=None).consume(concurrency=2)
        async with await first_of(coming, node, "running", "buffered"):
            await node.wait_asked("queue.extend", 4)

    assert 1 == node.values_of("queue.extend", "msg_id").count("2")
    assert {None} == {*node.values_of("queue.extend", "visibility")}


async def test_block_that_fails_its_last_attempt_makes_a_dead_letter(other, key):
    queue = other.queue(key, retry=mufakat.Backoff(max_attempts=1))
    await queue.send(1)

    with suppress(OSError):
        async with await queue.take():
            raise OSError("no route")

    assert ["OSError: no route"] == [each.reason for each in await queue.dead.list()]


async def test_number_as_retry_is_rejected(other):
    with pytest.raises(TypeError, match="`retry` is 5"):
        other.queue("q", retry=5)
