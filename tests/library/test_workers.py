"""Tests async and threaded worker functions, including their failures and shutdown."""

import asyncio
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from signal import SIGINT
from threading import Barrier, Event
from typing import Any

import pytest

import mufakat
import mufakat.sync
from mufakat import queues
from mufakat._consuming import consumer
from tests.helpers import WITHIN_SECONDS
from tests.library.scripted import ScriptedNode, concurrently, scripted


@asynccontextmanager
async def working(
    function: Callable[[Any], Any], *, visibility: float = 30, **options: Any
) -> AsyncIterator[tuple[asyncio.Task[Any], ScriptedNode]]:
    """Runs the function as a worker and delivers one message to it."""
    async with scripted() as (client, node):
        client.queue("q", visibility=visibility).worker(**options)(function)
        async with concurrently(client.run()) as running:
            await node.deliver(1)
            yield running, node


async def test_threaded_worker_reaches_the_requested_concurrency():
    """Regression: long jobs filled the loop's small default executor, which blocked the DNS lookups for reconnects.
    """
    count = 40
    barrier = Barrier(count + 1)
    async with scripted() as (client, node):
        client.queue("q").worker(concurrency=count)(lambda _: barrier.wait(10))
        async with concurrently(client.run()):
            await node.deliver(*range(count))

            await asyncio.to_thread(barrier.wait, 10)

            await node.wait_asked("queue.ack", count)


async def cancel_its_own(_: int) -> None:
    helper = asyncio.create_task(asyncio.sleep(60))
    helper.cancel()
    await helper


@pytest.mark.parametrize("fail", [lambda _: next(iter([])), cancel_its_own])
async def test_stop_iteration_and_inner_cancellation_count_as_failures(fail):
    """Regressions: after `StopIteration`, the message was extended forever. After the function cancelled its own
    helper task, the message was redelivered twenty times without a delay and became a dead letter."""
    async with working(fail, retry=mufakat.Backoff(first=60, longest=60)) as (_, node):
        assert 25 < (await node.wait_asked("queue.nack")).body["delay"]


async def test_awaitable_returned_by_a_sync_function_is_awaited_before_the_ack():
    """Regression: with a sync decorator around an async function, messages were acknowledged but never processed."""
    done = asyncio.Event()

    async def do(_: int) -> None:
        done.set()

    def work(payload: int) -> Awaitable[None]:
        return do(payload)

    async with working(work) as (_, node):
        await node.wait_asked("queue.ack")
        assert done.is_set()


@pytest.mark.long
async def test_long_running_handler_causes_no_warning(monkeypatch, caplog):
    monkeypatch.setattr(consumer, "FORGOTTEN_SECONDS", 0.1)

    async with working(lambda _: asyncio.sleep(0.3), concurrency=1) as (_, node):
        await node.wait_asked("queue.ack")
        assert not caplog.records


@pytest.mark.long
@pytest.mark.parametrize("fails", [False, True])
async def test_cancelled_worker_keeps_its_message_until_the_thread_finishes(fails, monkeypatch, caplog):
    """Regression: the message was requeued immediately, so another worker processed it concurrently."""
    monkeypatch.setattr(queues, "END_SECONDS", 0.1)
    began, may_end = Event(), Event()

    def work(_: int) -> None:
        began.set()
        may_end.wait(10)
        if fails:
            raise OSError

    async with working(work, visibility=0.3) as (running, node):
        await asyncio.to_thread(began.wait, 10)

        running.cancel()

        await node.wait_asked("queue.extend", 3)
        assert not running.done() and not node.of("queue.nack")
        may_end.set()
        with pytest.raises(asyncio.CancelledError):
            await running
        ends = [asked.operation for asked in node.asked if asked.operation in ("queue.ack", "queue.nack")]
        assert ["queue.nack" if fails else "queue.ack"] == ends
        assert "work is stopping, and waits for its thread to finish" == caplog.messages[0]


WORKS = """
import asyncio, os, sys
import mufakat, mufakat.sync
from mufakat import queues

queues.END_SECONDS = 0.1
_, kind, address, queue = sys.argv
mk = (mufakat if kind == "asyncio" else mufakat.sync).connect(address)

@mk.queue(queue).worker()
def work(_):
    print("began", flush=True)
    os.read(0, 1)
    print("finished", flush=True)

try:
    if kind == "asyncio":
        asyncio.run(mk.run())
    else:
        mk.run()
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""


@asynccontextmanager
async def interrupted(kind: str, address: str, queue: str) -> AsyncIterator[Process]:
    """Yields a process that got SIGINT and waits for its worker thread. The thread ends when it reads a byte."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", WORKS, kind, address, queue, stdin=PIPE, stdout=PIPE, stderr=PIPE
    )
    try:
        async with asyncio.timeout(WITHIN_SECONDS):
            assert b"began\n" == await process.stdout.readline()
            process.send_signal(SIGINT)
            assert b"work is stopping" in await process.stderr.readline()
            yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["asyncio", "sync"])
async def test_first_interrupt_waits_for_threads_and_the_second_exits(kind, node, other, key):
    """Regression: the process requeued its messages but kept processing them, because Python joins pool threads."""
    queue = other.queue(key)
    await queue.send(1)
    async with interrupted(kind, node, key) as process:
        assert (b"finished\ninterrupted\n", b"") == await process.communicate(b".")
    assert [0, 0] == [(await queue.stats())[state] for state in ("ready", "in_flight")]

    await queue.send(2)
    async with interrupted(kind, node, key) as process:
        process.send_signal(SIGINT)
        assert b"interrupted\n" == await process.stdout.read()
        assert 0 == await process.wait()
    message = await queue.take(wait=10)
    assert 2 == message.delivery
    await message.ack()


# Fatal errors


async def test_run_raises_a_plain_exception_if_workers_cannot_continue():
    """Regression: the error was nested in two exception groups, so an ordinary `except` missed it."""
    async with scripted(queue_consume=(403, {"reason": "forbidden", "detail": "Not you."})) as (client, _):
        with pytest.raises(RuntimeError, match=r"No worker is registered on this client"):
            await client.run()

        @client.queue("q").worker
        async def work(_: int) -> None: ...

        with pytest.raises(mufakat.Refused):
            await client.run()


async def test_async_worker_that_calls_the_sync_client_gets_a_helpful_error():
    """Regression: the coroutine runs in the client's own thread, so the call deadlocked."""
    async with scripted() as (_, node):
        client = mufakat.sync.connect(node.address)
        said = []

        @client.queue("q").worker
        async def work(_: int) -> None:
            for ask in (lambda: client.queue("r").send(1), lambda: client.cache().get_or_set("a", str)):
                with pytest.raises(RuntimeError, match="Write the worker without `async`") as caught:
                    ask()
                said.append(caught.value)
            raise said[0]

        running = asyncio.create_task(asyncio.to_thread(client.run))
        await node.deliver(7)

        await node.wait_asked("queue.nack")
        assert 2 == len(said)
        await asyncio.to_thread(client.close)
        with pytest.raises(mufakat.Unavailable):
            await running


async def test_sys_exit_in_a_worker_ends_the_program():
    """Regression: the client's event loop thread ended, and all callers waited for it forever."""

    def run() -> object:
        """Returns the exit code, because a future cannot pass `SystemExit` to the waiting task."""
        with mufakat.sync.connect(node.address) as client:
            client.queue("q").worker(lambda _: sys.exit("bad configuration"))
            try:
                client.run()
            except SystemExit as end:
                return end.code
        return None

    async with scripted() as (_, node):
        running = asyncio.create_task(asyncio.to_thread(run))
        await node.deliver(7)

        assert "bad configuration" == await running
