"""Tests many concurrent calls of one client: their cost is linear, and they stay within the limit of a stream."""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

import mufakat
from mufakat._connection import websocket
from tests.helpers import eventually
from tests.library.scripted import NO_LEADER, ScriptedNode, concurrently, granted, scripted

LIMIT = 5
FULL = (429, {"reason": "quota", "detail": "The node is full.", "limit": "node_waiting_max"})


class Steps:
    """Counts function calls, and the waiters that asyncio's compiled code compares in search of one."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.count, steps, loop = 0, self, asyncio.get_running_loop()

        class Future(asyncio.Future):
            __hash__ = object.__hash__

            def __eq__(self, other: object) -> bool:
                return self is other

        class Task(asyncio.Task):
            def remove_done_callback(self, callback: Any) -> int:
                steps.count += len(self._callbacks or ())
                return super().remove_done_callback(callback)

        monkeypatch.setattr(loop, "create_future", lambda: Future(loop=loop))
        monkeypatch.setattr(loop, "create_task", lambda work, **options: Task(work, loop=loop, **options))

    def on_event(self, frame: Any, event: str, argument: Any) -> None:
        self.count += event == "call"

    async def to_cancel(self, tasks: list[asyncio.Task[Any]]) -> int:
        """Returns the steps per task. The newest task leaves first, which is the worst order for a search."""
        self.count = 0
        sys.setprofile(self.on_event)
        try:
            for task in reversed(tasks):
                task.cancel()
            await asyncio.wait(tasks)
        finally:
            sys.setprofile(None)
        return self.count // len(tasks)


@asynccontextmanager
async def waiting_for(what: str) -> AsyncIterator[mufakat.Client]:
    """Yields a client whose cache reads wait for `what`."""
    script = {"pause": NO_LEADER, "other node": FULL}.get(what)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        place = f"127.0.0.1:{silent.getsockname()[1]}"
        async with scripted(timeout=60, cache_get=script) as (client, node):
            node.greeting = {"limits": {"frame_bytes": 1 << 20, "requests": LIMIT if what == "room" else 10_000}}
            await client.queue("q").send(1)
            if what == "other node":
                client.calls.nodes.learn(client.calls.nodes.chosen("queue"), {"cache": [place]})
            async with mufakat.connect(f"http://{place}", timeout=60) as unconnected:
                yield unconnected if what == "connection" else client


@pytest.mark.long
@pytest.mark.parametrize(
    ("what", "function"),
    [
        ("connection", "find"),
        ("other node", "find_other"),
        ("pause", "wait_closed"),
        ("response", "_try"),
        ("room", "wait_room"),
        ("recovery", "wait_available"),
    ],
)
async def test_a_call_that_stops_waiting_costs_the_same_among_many(what, function, monkeypatch):
    monkeypatch.setattr(websocket, "CONNECT_SECONDS", 60)
    monkeypatch.setattr("mufakat._connection.calls._pause_s", lambda *_: 60)
    steps = Steps(monkeypatch)

    def is_waiting(work: Any) -> bool:
        return hasattr(work, "cr_code") and (work.cr_code.co_name == function or is_waiting(work.cr_await))

    async def cost_among(count: int) -> int:
        async with waiting_for(what) as client:
            if what == "recovery":
                client.cache_breaker._available.clear()
            call = client.cache_breaker.wait_available if what == "recovery" else lambda: client.cache().get("k")
            tasks = [asyncio.create_task(call()) for _ in range(count)]
            await eventually(lambda: sum(is_waiting(each.get_coro()) for each in tasks) >= count - LIMIT)

            return await steps.to_cancel(tasks)

    assert await cost_among(800) <= 1.3 * await cost_among(100)


@asynccontextmanager
async def limited(timeout: float = 30, **script: Any) -> AsyncIterator[tuple[mufakat.Client, ScriptedNode]]:
    async with scripted(timeout=timeout, queue_push=None, **script) as (client, node):
        node.greeting = {"limits": {"frame_bytes": 1 << 20, "requests": LIMIT, "waiting": LIMIT}}
        yield client, node


@pytest.mark.parametrize("seed", range(3))
async def test_calls_stay_within_the_limit_of_their_stream_and_keep_their_order(seed):
    """A cancelled request counts until the node has responded."""
    random, running, peaks = Random(seed), [], []

    def on_push(asked: Any) -> None:
        running.append(asked)
        peaks.append(len(running))

    async with limited(**{"$cancel": None}) as (client, node):
        node.script["queue_push"] = on_push
        tasks = [asyncio.create_task(client.queue("q").send(number)) for number in range(6 * LIMIT)]
        await node.wait_asked("queue.push", LIMIT)
        while left := [task for task in tasks if not task.done()]:
            if random.random() < 0.3:
                random.choice(left).cancel()
            if running:
                await running.pop(random.randrange(len(running))).answer(msg_id="1")
            await asyncio.sleep(0)

        sent = node.values_of("queue.push", "payload")
        assert (max(peaks), sent) == (LIMIT, sorted(sent))
        assert {task.result() for task in tasks if not task.cancelled()} == {"1"}


async def test_renewals_and_waiting_requests_pass_a_full_stream():
    async def burst() -> None:
        await asyncio.gather(*(client.queue("q").send(1) for _ in range(2 * LIMIT)))

    async with limited(lock_renew=granted()) as (client, node), concurrently(burst()):
        await node.wait_asked("queue.push", LIMIT)

        assert (await client.ask("lock.renew"))["ok"]
        assert (await client.ask("lock.acquire", {"wait": 1}, wait=1))["ok"]
        assert len(node.of("queue.push")) == LIMIT


@pytest.mark.parametrize("operation", ["queue.ack", "queue.nack", "queue.reject", "lock.release"])
async def test_calls_that_end_a_job_or_a_lock_get_the_next_room(operation):
    """Otherwise a burst of calls would delay other clients, and `close` would give up before it has released."""

    async def many(operation: str, count: int) -> None:
        await asyncio.gather(*(client.ask(operation, {"number": number}) for number in range(count)))

    async with limited() as (client, node), concurrently(many("queue.push", 3 * LIMIT)):
        pushed = await node.wait_asked("queue.push", LIMIT)
        async with concurrently(many(operation, 3)):
            await eventually(lambda: client.calls.nodes.chosen("queue")._line.count == 2 * LIMIT + 3)

            await pushed.answer(msg_id="1")

            await node.wait_asked("queue.push", LIMIT + 1)
            assert node.values_of(operation, "number") == [0, 1, 2]


@pytest.mark.long
async def test_call_that_found_no_room_was_not_executed():
    async with limited(timeout=0.5, **{"$cancel": None}) as (client, _):
        errors = await asyncio.gather(*(client.queue("q").send(1) for _ in range(LIMIT + 1)), return_exceptions=True)

    assert [*map(type, errors)] == [mufakat.OutcomeUnknown] * LIMIT + [mufakat.Overloaded]
    assert errors[-1].facts == {"limit": "stream_requests_max", "limit_value": LIMIT}


async def test_calls_without_room_continue_on_a_new_connection():
    async with limited() as (client, node):
        sending = asyncio.gather(*(client.queue("q").send(1) for _ in range(3 * LIMIT)))
        asked = await node.wait_asked("queue.push", LIMIT)
        node.script["queue_push"] = {"msg_id": "1"}

        await asked.socket.close()

        assert await sending == ["1"] * 3 * LIMIT
