"""Tests async and threaded worker functions, including their failures and shutdown."""

import asyncio
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, suppress
from threading import Barrier, Event

import pytest

import mufakat
import mufakat.sync
from mufakat._client import base
from mufakat._consuming import consumer
from mufakat._runtime.signal_copies import COPY_SECONDS
from mufakat._working import local_caller
from tests.helpers import WITHIN_SECONDS
from tests.library.queue_tools import working
from tests.library.scripted import LATE, concurrently, given, scripted


async def test_threaded_worker_reaches_the_requested_concurrency():
    """Regression: long jobs filled the loop's small default executor, which blocked DNS lookups for reconnects."""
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
    monkeypatch.setattr(local_caller, "WAIT_NOTICE_SECONDS", 0.1)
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
from mufakat._working import local_caller

local_caller.WAIT_NOTICE_SECONDS = 0.1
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
            process.send_signal(signal.SIGINT)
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
        await asyncio.sleep(COPY_SECONDS)
        process.send_signal(signal.SIGINT)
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


@pytest.mark.parametrize(("code", "reason"), [(2, "SystemExit: 2"), (0, None), (None, None)])
async def test_sys_exit_in_a_with_block_is_a_failure_unless_its_code_is_0(code, reason):
    async with scripted(queue_deq=given()) as (client, node):
        with pytest.raises(SystemExit):
            async with await client.queue("q").take():
                sys.exit(code)

        nack = (await node.wait_asked("queue.nack")).body
        # Without a delay, the queue's backoff applies.
        assert (nack.get("reason"), nack.get("delay")) == (reason, None if reason else 0)


@pytest.mark.parametrize("on_signal", [lambda *_: sys.exit(143), lambda number, frame: sys.exit(1)])
async def test_sys_exit_in_a_signal_handler_of_the_program_is_no_failure(on_signal):
    async with scripted(queue_deq=given()) as (client, node):
        before = signal.signal(signal.SIGTERM, on_signal)
        try:
            with pytest.raises(SystemExit):
                async with await client.queue("q", retry=mufakat.Backoff(max_attempts=1)).take():
                    signal.raise_signal(signal.SIGTERM)
        finally:
            signal.signal(signal.SIGTERM, before)

        assert node.values_of("queue.nack", "delay") == [0]


async def test_current_message_is_that_of_the_calling_thread():
    seen = {}

    async with scripted() as (client, node):
        client.queue("q").worker(lambda payload: seen.update({payload: mufakat.current_message().id}))
        async with concurrently(client.run()):
            await node.deliver("a", "b")
            await node.wait_asked("queue.ack", 2)

    assert seen == {"a": "1", "b": "2"}
    with pytest.raises(RuntimeError, match="only while a worker calls"):
        mufakat.current_message()


@pytest.mark.parametrize("operation", ["queue.consume", "queue.deq"])
async def test_closing_client_requeues_a_message_that_crosses_its_cancellation(operation, monkeypatch):
    """Regression: the message stayed in flight until its visibility timeout, and used up an attempt."""
    monkeypatch.setattr(base, "CANCELLED_SECONDS", 60)
    async with scripted(**LATE) as (client, node):
        queue = client.queue("q")
        async with concurrently(anext(queue.consume()) if operation == "queue.consume" else queue.take(wait=60)):
            asked = await node.wait_asked(operation)
        closing = asyncio.create_task(client.close())
        await node.wait_asked("$cancel")

        if operation == "queue.consume":
            await asked.push(1)
        await asked.answer(**given())
        await closing

        assert node.values_of("queue.nack", "unseen") == [True]
