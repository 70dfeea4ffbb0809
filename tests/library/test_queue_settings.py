"""Tests which visibility timeout and backoff apply: those of the client, or those of the queue."""

import asyncio
from contextlib import aclosing, suppress

import pytest
from kombu import Connection

import mufakat
import mufakat.celery
import mufakat.sync
from mufakat.messages import Consumer
from mufakat.taskiq import MufakatBroker
from tests.library.brokers import url_of
from tests.library.queue_tools import due_in_s, has_stats, simulated
from tests.library.scripted import concurrently, given, scripted


@pytest.fixture
async def configured(other: mufakat.Client, key: str) -> mufakat.Queue:
    queue = other.queue(key)
    await queue.configure(visibility=900, retry_delay=200)
    return queue


@pytest.mark.parametrize(
    ("options", "visibility", "delay"),
    [
        ({}, 900, 200),
        ({"visibility": None, "retry": None}, 900, 200),
        ({"visibility": 30}, 30, 200),
        ({"retry": mufakat.Backoff(first=50, jitter=0)}, 900, 50),
    ],
)
@pytest.mark.parametrize("is_set", [False, True])
async def test_settings_of_the_queue_apply_unless_the_client_has_its_own(
    mk, configured, is_set, options, visibility, delay
):
    source = mk.queues(prefix=configured.name, **options) if is_set else mk.queue(configured.name, **options)
    await configured.send(1)

    with suppress(OSError):
        async with await anext(source.consume()):
            assert visibility / 2 < await due_in_s(configured, "in_flight") <= visibility
            raise OSError

    assert delay / 2 < await due_in_s(configured, "delayed") <= delay


@pytest.mark.parametrize("is_set", [False, True])
async def test_sync_client_follows_the_queue(node, configured, is_set):
    await configured.send(1)

    with mufakat.sync.connect(node) as client, suppress(OSError):
        queue = client.queues(prefix=configured.name) if is_set else client.queue(configured.name)
        with await asyncio.to_thread(queue.take):
            assert 800 < await due_in_s(configured, "in_flight")
            raise OSError

    assert 100 < await due_in_s(configured, "delayed")


@pytest.mark.parametrize(("of_queue", "of_worker"), [({}, {}), ({"retry": mufakat.Backoff()}, {"retry": None})])
async def test_worker_follows_the_queue(other, configured, of_queue, of_worker):
    await configured.send(0)
    other.queue(configured.name, **of_queue).worker(**of_worker)(lambda number: 1 / number)

    async with concurrently(other.run()):
        assert 100 < await due_in_s(configured, "delayed")


async def test_taskiq_follows_the_queue(node, configured):
    await configured.send("task")
    broker = MufakatBroker(node, queue_name=configured.name)

    async with aclosing(broker.listen()) as tasks:
        await anext(tasks)
        assert 800 < await due_in_s(configured, "in_flight")
    await broker.shutdown()


async def test_celery_follows_the_queue(node, configured):
    with Connection(url_of(node)) as connection:
        simple = connection.SimpleQueue(configured.name)
        simple.put("task")
        simple.get(timeout=10)

        assert 800 < await due_in_s(configured, "in_flight")


@pytest.mark.long
async def test_each_message_is_extended_at_the_pace_that_the_queue_reports():
    async with scripted() as (mk, node):
        coming = mk.queue("q").consume(concurrency=2)
        first = asyncio.create_task(anext(coming))
        consumer = await node.wait_asked("queue.consume")
        await consumer.send(given("running") | {"visibility": 0.3}, given("buffered", message="2"))
        async with await first:
            await node.wait_asked("queue.extend", 3)

    assert {"1"} == set(node.values_of("queue.extend", "msg_id"))
    assert {0.3} == set(node.values_of("queue.extend", "visibility"))


@pytest.mark.parametrize(
    ("options", "delay"),
    [({}, None), ({"retry": None}, None), ({"retry": mufakat.Backoff()}, pytest.approx(4, rel=0.2))],
)
async def test_client_leaves_the_backoff_to_the_queue_unless_it_has_its_own(options, delay):
    async with scripted(queue_deq=given(delivery=3)) as (mk, node):
        with suppress(OSError):
            async with await mk.queue("q", **options).take():
                raise OSError

    assert [delay] == node.values_of("queue.nack", "delay")


@pytest.mark.parametrize(("arguments", "fields"), [((), {}), ((0,), {"delay": 0}), ((5,), {"delay": 5})])
async def test_nack_sends_only_a_given_delay(arguments, fields):
    def nack_in_thread():
        with mufakat.sync.connect(node.address) as client:
            client.queue("q").take().nack(*arguments)

    async with scripted(queue_deq=given()) as (mk, node):
        await (await mk.queue("q").take()).nack(*arguments)
        await asyncio.to_thread(nack_in_thread)

    assert [{"msg_id": "1", "receipt": "1", **fields}] * 2 == [each.body for each in node.of("queue.nack")]


@simulated
async def test_long_job_is_extended_and_checked_three_times_per_timeout(cluster, mk, monkeypatch):
    extend_all, checks = Consumer._extend_all, []
    monkeypatch.setattr(Consumer, "_extend_all", lambda *arguments: checks.append(extend_all(*arguments)))
    queue = mk.queue("q")
    await queue.configure(visibility=60)
    await queue.send(1)

    @queue.worker
    async def work(_):
        # A lower setting must not end the timeout between two extensions.
        await queue.configure(visibility=3)
        await asyncio.sleep(130)

    async with concurrently(mk.run()):
        await asyncio.sleep(135)

    assert await has_stats(queue, delivered_total=1, acknowledged_total=1)
    assert 6 <= len(checks) <= 9


@pytest.mark.parametrize("concurrency", [1, 2])
@simulated
async def test_message_with_a_short_timeout_is_kept_while_the_program_is_busy(cluster, mk, concurrency):
    slow, fast = mk.queue("q:slow"), mk.queue("q:fast")
    await slow.configure(visibility=900)
    await fast.configure(visibility=2)
    await slow.send(1)

    async with aclosing(mk.queues(prefix="q:").consume(concurrency=concurrency)) as messages:
        async with await anext(messages):
            await asyncio.sleep(5)
            await fast.send(2)
            await asyncio.sleep(10)
        await asyncio.sleep(10)

        assert await (await anext(messages)).ack()
    assert await has_stats(fast, delivered_total=1, acknowledged_total=1)


async def test_block_that_fails_its_last_attempt_makes_a_dead_letter(other, key):
    queue = other.queue(key, retry=mufakat.Backoff(max_attempts=1))
    await queue.send(1)

    with suppress(OSError):
        async with await queue.take():
            raise OSError("no route")

    assert ["OSError: no route"] == [each.reason for each in await queue.dead.list()]


@pytest.mark.parametrize("name", ["max_dead", "max_dead_bytes", "dead_ttl"])
async def test_limit_of_dead_letters_is_unset_until_it_is_configured(other, key, name):
    queue, shown = other.queue(key), []

    for value in (None, 5_000, None, "default"):
        await queue.configure(**{name: value})
        shown.append((await queue.stats())["settings"][name])

    assert [None, 5_000, 5_000, None] == shown


async def test_number_as_retry_is_rejected(other):
    with pytest.raises(TypeError, match="`retry` is 5"):
        other.queue("q", retry=5)
