"""Tests that a `suspect` message (one that may have crashed earlier consumers) runs alone in its client."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Any

import msgspec
import pytest

import mufakat
import mufakat.sync
from mufakat._client import isolation
from mufakat.messages import Consumer
from tests.helpers import eventually
from tests.library.queue_tools import simulated
from tests.library.scripted import LATE, ReceivedRequest, ScriptedNode, concurrently, given, scripted


def delivery(name: str) -> dict[str, Any]:
    """Returns a message with `name` as its id and payload. Names that start with `suspect` are suspects."""
    return given(name, message=name, delivery=3) | ({"suspect": True} if name.startswith("suspect") else {})


async def deliver(consumer: ReceivedRequest, *names: str) -> None:
    events = [(consumer.number, 100, {"event": "message", "position": "", "data": delivery(name)}) for name in names]
    await consumer.socket.send_str(msgspec.json.encode(events).decode())


def given_back(node: ScriptedNode) -> list[str]:
    return [asked.body["msg_id"] for asked in node.of("queue.nack") if asked.body.get("unseen")]


class Jobs:
    """A worker function. Each call finishes when the test sets its event."""

    def __init__(self) -> None:
        self.begun: dict[str, asyncio.Event] = {}

    async def work(self, name: str) -> None:
        await self.begun.setdefault(name, asyncio.Event()).wait()

    def has_begun(self, name: str) -> Callable[[], bool]:
        return lambda: name in self.begun


def jobs_of(client: mufakat.Client, *queues: str) -> Jobs:
    jobs = Jobs()
    for queue in queues:
        client.queue(queue).worker(jobs.work)
    return jobs


async def test_suspect_starts_after_other_messages_are_finished_or_requeued():
    async with scripted(queue_nack=None) as (client, node):
        jobs = jobs_of(client, "q")
        async with concurrently(client.run()):
            await deliver(await node.wait_asked("queue.consume"), "running", "suspect", "prefetched")
            returning = await node.wait_asked("queue.nack")
            assert (["running"], ["prefetched"]) == ([*jobs.begun], given_back(node))

            jobs.begun["running"].set()
            await node.wait_asked("queue.extend")
            assert (["running"], ["running"]) == ([*jobs.begun], node.values_of("queue.ack", "msg_id"))

            await returning.answer()
            await eventually(jobs.has_begun("suspect"))
            jobs.begun["suspect"].set()
            await node.wait_asked("queue.ack", 2)


async def test_workers_of_all_queues_pause_until_the_suspect_is_done():
    async with scripted(**LATE) as (client, node):
        jobs = jobs_of(client, "q", "other")
        async with concurrently(client.run()):
            other, first = await node.wait_asked("queue.consume", 2), await node.wait_asked("queue.consume")
            await deliver(first, "suspect")
            await eventually(jobs.has_begun("suspect"))
            assert {first.number, other.number} == set(node.values_of("$cancel", "of"))
            await deliver(other, "late")
            await node.wait_asked("queue.nack")

            jobs.begun["suspect"].set()

            await deliver(await node.wait_asked("queue.consume", 4), "a", "b")
            await eventually(jobs.has_begun("b"))
            assert (["suspect", "a", "b"], ["late"]) == ([*jobs.begun], given_back(node))
            operations = [asked.operation for asked in node.asked]
            assert 2 == operations[: operations.index("queue.ack")].count("queue.consume")


async def test_messages_that_wait_for_each_other_do_not_block_the_worker_forever(monkeypatch):
    monkeypatch.setattr(isolation, "LIMIT_SECONDS", 0.02)
    async with scripted() as (client, node):
        jobs = jobs_of(client, "q")
        async with concurrently(client.run()):
            await deliver(await node.wait_asked("queue.consume"), "endless", "suspect")

            await deliver(await node.wait_asked("queue.consume", 2), "next")

            await eventually(jobs.has_begun("next"))
            assert ["endless", "suspect", "next"] == [*jobs.begun]


async def test_unstarted_suspect_is_requeued_uncounted_when_the_worker_stops():
    async with scripted() as (client, node):
        jobs_of(client, "q")
        async with concurrently(client.run()):
            await deliver(await node.wait_asked("queue.consume"), "running", "suspect")
            await node.wait_asked("$cancel")

        await eventually(lambda: ["suspect"] == given_back(node))


async def test_loop_that_collects_messages_gets_more_while_it_holds_a_suspect():
    async with scripted() as (client, node):
        messages = client.queue("q").consume(concurrency=2)

        async def collect() -> list[str]:
            return [each.payload for each in (await anext(messages), await anext(messages))]

        async with concurrently(collect()) as collecting:
            await deliver(await node.wait_asked("queue.consume"), "suspect 1")
            await deliver(await node.wait_asked("queue.consume", 2), "suspect 2")

            assert ["suspect 1", "suspect 2"] == await collecting
        await messages.aclose()


async def test_adapter_gets_a_suspect_without_the_rest_of_its_batch():
    batches = [["a", "suspect 1", "suspect 2"], ["a", "b"]]
    async with scripted(queue_deq=lambda _: {"messages": [*map(delivery, batches.pop(0))]}) as (client, node):
        consumer = Consumer(client, "q", 30, 0)

        (suspect,) = await consumer.take_to_run(3, 0)

        assert ("suspect 1", ["a", "suspect 2"]) == (suspect.payload, given_back(node))
        async with concurrently(consumer.take_to_run(3, 0)) as taking:
            await suspect.extend(30)
            assert 1 == len(node.of("queue.deq"))
            await suspect.ack()
            assert ["a", "b"] == [each.payload for each in await taking]


async def test_adapter_batch_size_restarts_at_one_after_a_suspect_and_doubles():
    def answer(asked: ReceivedRequest) -> dict[str, Any]:
        names = ["suspect"] if len(node.of("queue.deq")) == 1 else map(str, range(asked.body["max"]))
        return {"messages": [*map(delivery, names)]}

    async with scripted(queue_deq=answer) as (client, node):
        consumer = Consumer(client, "q", 30, 0)
        for _ in range(5):
            for message in await consumer.take_to_run(6, 0):
                await message.ack()

        assert [6, 1, 2, 4, 6] == node.values_of("queue.deq", "max")


async def make_suspects(queue: mufakat.Queue, count: int) -> None:
    """Sends messages with the payload 0 to an empty queue, and lets two deliveries of each expire."""

    async def are_ready() -> bool:
        return (await queue.stats())["ready"] >= count

    await queue.send_many([0] * count)
    for _ in range(2):
        await queue.client.ask("queue.deq", {"queue": queue.name, "max": count, "visibility": 0.1})
        await eventually(are_ready, within_s=10)


@pytest.mark.long
async def test_requeues_grow_linearly_with_suspects_and_concurrency_recovers(mk, key, monkeypatch):
    count, queue, done, returned = 20, mk.queue(key), [], []
    await make_suspects(queue, count)
    give_back, together = mufakat.Message.give_back, asyncio.Barrier(count)
    monkeypatch.setattr(mufakat.Message, "give_back", lambda message: returned.append(1) or give_back(message))

    @queue.worker(concurrency=count)
    async def work(is_ordinary: int) -> None:
        if is_ordinary:
            await together.wait()
        done.append(is_ordinary)

    async with concurrently(mk.run()):
        await eventually(lambda: len(done) == count)
        assert len(returned) < 2 * count

        await queue.send_many([1] * count)
        await eventually(lambda: len(done) == 2 * count)


async def crash_twice(mk: mufakat.Client, suspects: dict[str, int]) -> None:
    """Sends this many messages to each queue, and lets two deliveries of each expire."""
    await asyncio.gather(*(mk.queue(name).send_many([0] * count) for name, count in suspects.items()))
    for _ in range(2):
        bodies = ({"queue": name, "max": count, "visibility": 1} for name, count in suspects.items())
        await asyncio.gather(*(mk.ask("queue.deq", body) for body in bodies))
        await asyncio.sleep(3)


@pytest.mark.long
@pytest.mark.nightly_except("a suspect*", "one worker-10")
@pytest.mark.parametrize("count", [10, 40])
@pytest.mark.parametrize("kind", ["a suspect in each queue", "all suspects in one queue", "one worker"])
@simulated
async def test_work_after_crashes_grows_linearly_with_the_queues(cluster, mk, sent, kind, count):
    names, running, peaks = [f"q{number}" for number in range(count)], [], []
    await crash_twice(mk, {"q3": count} if kind == "all suspects in one queue" else dict.fromkeys(names, 1))

    async def work(_: int) -> None:
        assert mufakat.current_message().is_suspect
        running.append(1)
        await asyncio.sleep(0.1)
        peaks.append(len(running))
        running.pop()

    async def deliveries() -> int:
        stats = (mk.queue(name).stats() for name in names)
        return sum(each["delivered_total"] for each in await asyncio.gather(*stats))

    for queue in [mk.queues(names)] if kind == "one worker" else map(mk.queue, names):
        queue.worker(work)
    before = await deliveries()
    async with concurrently(mk.run()):
        await asyncio.sleep(count)

    assert [1] * count == peaks
    assert await deliveries() - before <= 4 * count
    assert sum(operation == "queue.consume" for operation, _ in sent) <= (2 if kind == "one worker" else 4 * count)


@pytest.mark.long
@pytest.mark.nightly
@simulated
async def test_many_suspects_of_one_queue_do_not_starve_another_queue(cluster, mk):
    done = []
    await crash_twice(mk, {"crashed": 8})

    async def work(name: object) -> None:
        await asyncio.sleep(isolation.TURN_SECONDS / 2)
        done.append(name)

    for name in ("crashed", "other"):
        mk.queue(name).worker(work)
    async with concurrently(mk.run()):
        await asyncio.sleep(1)
        await mk.queue("other").send("ordinary")
        await asyncio.sleep(5 * isolation.TURN_SECONDS)

    assert done.index("ordinary") <= 3


@pytest.mark.parametrize("reply", ["reply", "suspect reply"])
@pytest.mark.parametrize("outer", ["ordinary", "suspect"])
async def test_a_handler_can_consume_another_queue(outer, reply):
    async with scripted() as (client, node):

        @client.queue("q").worker
        async def work(_: str) -> None:
            async with aclosing(client.queue("replies").consume()) as replies:
                for _ in range(2):
                    async with await anext(replies):
                        pass

        async with concurrently(client.run()):
            await deliver(await node.wait_asked("queue.consume"), outer)
            await deliver(await node.wait_asked("queue.consume", 2), reply, "last")

            await node.wait_asked("queue.ack", 3)
            assert [reply, "last", outer] == node.values_of("queue.ack", "msg_id")


async def test_nested_consumer_is_not_paused_while_a_suspect_waits():
    async with scripted() as (client, node):

        @client.queue("q").worker
        async def work(name: str) -> None:
            if name == "running":
                async with aclosing(client.queue("replies").consume()) as replies:
                    await (await anext(replies)).ack()

        async with concurrently(client.run()):
            await deliver(outer := await node.wait_asked("queue.consume"), "running")
            inner = await node.wait_asked("queue.consume", 2)
            await deliver(outer, "suspect")
            await node.wait_asked("$cancel")

            await deliver(inner, "reply")

            await node.wait_asked("queue.ack", 3)
            assert ["reply", "running", "suspect"] == node.values_of("queue.ack", "msg_id")


@pytest.mark.parametrize("is_worker", [True, False], ids=["worker", "loop"])
async def test_a_suspect_of_the_sync_client_can_consume_another_queue(is_worker):
    def work(_: str) -> None:
        next(client.queue("replies").consume()).ack()

    def program() -> None:
        with suppress(mufakat.Unavailable):
            if is_worker:
                client.queue("q").worker(work)
                client.run()
            for message in client.queue("q").consume():
                with message:
                    work(message.payload)

    async with scripted() as (_, node):
        client = mufakat.sync.connect(node.address)
        async with concurrently(asyncio.to_thread(program)):
            try:
                await deliver(await node.wait_asked("queue.consume"), "suspect")
                await deliver(await node.wait_asked("queue.consume", 2), "reply")

                await node.wait_asked("queue.ack", 2)
                assert ["reply", "suspect"] == node.values_of("queue.ack", "msg_id")
            finally:
                await asyncio.to_thread(client.close)
