"""Tests `Client.queues`: one consumer for a list of queues, or for all queues with a prefix."""

import asyncio
from contextlib import aclosing, closing

import pytest

import mufakat
import mufakat.sync
from mufakat.messages import Consumer
from tests.library.queue_tools import simulated
from tests.library.scripted import concurrently, scripted


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({}, TypeError, "Pass a list such as"),
        ({"names": "mail"}, TypeError, "is a single string"),
        ({"names": [1]}, TypeError, "must be a string"),
        ({"names": []}, ValueError, "has 0 names"),
        ({"names": ["a", ""]}, ValueError, "an empty name"),
        ({"names": map(str, range(20_001))}, ValueError, "1 to 20,000"),
        ({"prefix": ""}, ValueError, "`prefix` is empty"),
        ({"prefix": ["a"]}, TypeError, "must be a string"),
        ({"names": ["a"], "prefix": "a"}, ValueError, "cannot be combined"),
        ({"prefix": "a", "strict": True}, ValueError, "`strict` requires a list"),
        ({"names": {"a", "b"}, "strict": True}, TypeError, "a set has no order"),
        ({"names": ["a"], "strict": "no"}, TypeError, "True or False"),
        ({"names": ["a"], "visibility": 0}, ValueError, "`visibility`"),
    ],
)
def test_bad_arguments_are_rejected_without_a_request(arguments, error, text, nowhere):
    with pytest.raises(error, match=text):
        mufakat.connect(nowhere).queues(**arguments)


@pytest.mark.parametrize(
    ("arguments", "fields"),
    [
        ({"names": ["a", "a"]}, {"queue": "a"}),
        ({"names": ["b", "a", "b"]}, {"queues": ["b", "a"]}),
        ({"names": ["a"], "strict": True}, {"queues": ["a"], "strict": True}),
        ({"prefix": "a"}, {"prefix": "a"}),
    ],
)
async def test_request_names_the_queues(arguments, fields):
    async with scripted(queue_deq={"messages": []}) as (client, node):
        assert await client.queues(**arguments).take() is None

    (asked,) = node.asked
    assert fields == {name: asked.body[name] for name in asked.body.keys() & {"queue", "queues", "prefix", "strict"}}


async def test_resize_grants_new_room_at_once_and_takes_room_back_as_messages_end():
    async with scripted() as (client, node):
        with closing(Consumer(client, "q", 30, 3)) as consumer:
            async with concurrently(node.deliver(1, 2, 3)):
                first, second, third = [await consumer.next_to_run() for _ in range(3)]

            consumer.resize(2)
            await first.ack()
            assert [] == node.of("$credit")
            await second.ack()
            consumer.resize(6)
            await third.ack()

            assert [1, 4, 1] == node.values_of("$credit", "count")


@pytest.mark.long
@simulated
async def test_worker_of_many_queues_starts_with_one_request_and_then_sends_none(cluster, mk, sent):
    mk.queues([f"q{number}" for number in range(5_000)]).worker(retry=mufakat.Backoff(max_attempts=3))(print)

    async with concurrently(mk.run()):
        await asyncio.sleep(60)

        assert ["queue.consume"] == [operation for operation, _ in sent]


@pytest.mark.long
@simulated
async def test_worker_of_a_prefix_serves_new_queues_with_one_concurrency(cluster, mk):
    running, peaks, done = set(), [], []

    @mk.queues(prefix="customer:").worker(concurrency=3)
    async def work(number: int) -> None:
        running.add(number)
        peaks.append(len(running))
        await asyncio.sleep(1)
        running.remove(number)
        done.append((mufakat.current_message().queue, number))

    async with concurrently(mk.run()):
        await asyncio.sleep(1)
        await mk.queue("other").send(-1)
        for number in range(8):
            await mk.queue(f"customer:{number}").send(number)
        await asyncio.sleep(10)

    assert ([(f"customer:{number}", number) for number in range(8)], 3) == (sorted(done), max(peaks))


async def test_strict_list_delivers_the_earlier_queue_first(mk, key):
    low, high = f"{key}-low", f"{key}-high"
    await mk.queue(low).send_many([3, 4])
    await mk.queue(high).send_many([1, 2])
    received = []

    async with aclosing(mk.queues([high, low], strict=True).consume(type=int)) as messages:
        while len(received) < 4:
            async with await anext(messages) as message:
                received.append((message.queue, message.payload))

    assert [(high, 1), (high, 2), (low, 3), (low, 4)] == received


def test_sync_client_takes_and_consumes_from_a_set(node, key):
    with mufakat.sync.connect(node) as client:
        names = [f"{key}:{number}" for number in range(4)]
        for name in names:
            client.queue(name).send(name)

        messages = [client.queues(names[:1]).take(), *client.queues(names[:3]).take_many(5)]
        messages.append(next(client.queues(prefix=f"{key}:").consume()))

        assert [(name, name, True) for name in names] == sorted((it.queue, it.payload, it.ack()) for it in messages)
