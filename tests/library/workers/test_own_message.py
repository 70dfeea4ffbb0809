"""Tests that a job in a thread can settle its message, and that a call which did nothing fails its job."""

import asyncio
import gc
import inspect
import threading
import weakref
from contextlib import contextmanager, suppress
from math import nan

import pytest

import mufakat
import mufakat.sync
from mufakat._runtime.awaiting import AwaitCheck, must_be_awaited
from mufakat._runtime.threads import LoopPortal
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.queue_tools import has_stats, simulated, working
from tests.library.scripted import concurrently, first_of, scripted
from tests.library.senders import both_clients, running

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
FULL = (429, {"reason": "quota", "detail": "The queue is full.", "retry_after_s": 60})

# The blocking message


@both_clients
async def test_a_job_in_a_thread_settles_its_message(connect, node, other, key):
    results, follow_ups = [], other.queue(f"{key} 2")

    def job(how):
        message = mufakat.sync.current_message()
        options = {"ack": {"then": [follow_ups.draft(1)]}, "nack": {"delay": 600}, "reject": {"reason": "no"}}
        message.extend(60)
        results.append(getattr(message, how)(**options[how]))

    await other.queue(key).send_many(["ack", "nack", "reject"])
    async with running(connect(node), key, job):
        await eventually(lambda: len(results) == 3)

    assert [True] * 3 == results and await has_stats(follow_ups, ready=1)
    assert await has_stats(other.queue(key), acknowledged_total=1, delayed=1, dead=1)


@simulated
async def test_a_simulated_thread_has_a_blocking_message(cluster, mk):
    first, second = mk.queue("first"), mk.queue("second")

    @first.worker
    def job(number: int) -> None:
        assert mufakat.sync.current_message().ack(then=[second.draft(number)])

    await first.send(1)
    async with concurrently(mk.run()):
        await asyncio.sleep(1)

    assert await has_stats(first, acknowledged_total=1) and await has_stats(second, ready=1)


async def test_the_event_loop_never_gets_or_uses_a_blocking_message():
    async def job(_):
        assert mufakat.sync.current_message() is mufakat.current_message()
        (await asyncio.to_thread(mufakat.sync.current_message)).ack()

    async with working(job) as (_, node):
        assert "would deadlock" in (await node.wait_asked("queue.nack")).body["reason"]


def test_a_thread_does_not_wait_for_a_closed_loop(monkeypatch):
    monkeypatch.setattr("mufakat._runtime.threads.CLOSED_CHECK_SECONDS", 0.001)

    async def create():
        return LoopPortal()

    with asyncio.Runner() as runner:
        portal = runner.run(create())
    with pytest.raises(mufakat.Unavailable):
        portal.run(asyncio.sleep(0))

    loop = asyncio.new_event_loop()
    portal = loop.run_until_complete(create())
    monkeypatch.setattr(loop, "call_soon_threadsafe", lambda *_: loop.close())
    with pytest.raises(mufakat.OutcomeUnknown):
        portal.run(asyncio.sleep(0))


# Dropped calls

CALLS = {
    "Message.ack": lambda mk, message: message.ack(then=[mk.queue("q").draft(1)]),
    "Message.nack": lambda mk, message: message.nack(),
    "Message.reject": lambda mk, message: message.reject(),
    "Queue.send": lambda mk, message: mk.queue("q").send(1),
    "Cache.delete": lambda mk, message: mk.cache().delete("k"),
}


@pytest.mark.parametrize("kind", ["async", "thread", "result", "before_ack"])
@pytest.mark.parametrize("name", CALLS)
async def test_a_job_that_drops_a_call_fails(name, kind):
    async with scripted() as (mk, node):

        def in_thread(_):
            CALLS[name](mk, mufakat.current_message())

        async def in_task(_):
            in_thread(_)
            await mk.queue("other").send(1)

        async def before_ack(_):
            in_thread(_)
            await mufakat.current_message().ack()

        def in_result(_):
            return [CALLS[name](mk, mufakat.current_message())]

        jobs = {"async": in_task, "thread": in_thread, "result": in_result, "before_ack": before_ack}
        mk.queue("q").worker(jobs[kind])
        async with concurrently(mk.run()):
            await node.deliver(1)
            nack = await node.wait_asked("queue.nack")

    assert f"`{name}` was never awaited" in nack.body["reason"] and not node.of("queue.ack")


async def test_a_failing_job_may_leave_calls_unstarted():
    async with scripted() as (mk, node):

        @mk.queue("q").worker
        async def job(number):
            for call in [mk.queue("q").send(nan) for _ in range(2 * number)]:
                await call

        async with concurrently(mk.run()):
            await node.deliver(1)
            assert "nan" in (await node.wait_asked("queue.nack")).body["reason"]
            await node.deliver(0)
            await node.wait_asked("queue.ack")


def test_each_async_method_of_a_public_class_is_checked():
    classes = [each for name in mufakat.__all__ if isinstance(each := getattr(mufakat, name), type)]
    methods = [each for kind in classes for each in inspect.getmembers(kind, inspect.iscoroutinefunction)]

    assert "send" in dict(methods)
    assert [] == [it.__qualname__ for name, it in methods if name[0] != "_" and not hasattr(it, "__wrapped__")]


async def test_a_block_that_drops_a_call_raises_and_requeues():
    async with scripted() as (mk, node):
        message = await first_of(mk.queue("q").consume(), node, 1)
        with pytest.raises(RuntimeError, match=r"`Message\.reject` was never awaited"):
            async with message:
                message.reject()

        assert (1, 0) == (len(node.of("queue.nack")), len(node.of("queue.ack")))


@pytest.mark.parametrize("how", ["task", "later", "cancelled", "closed"])
async def test_a_call_that_has_another_owner_or_was_withdrawn_is_not_dropped(how):
    kept = []
    async with scripted() as (mk, node):

        @mk.queue("q").worker
        async def job(_):
            if how == "task":
                kept.append(asyncio.create_task(mk.queue("q").send(1)))
            elif how == "later":
                kept.append(mk.queue("q").send(1))
            elif how == "closed":
                mk.queue("q").send(1).close()
            else:
                (task := asyncio.create_task(mk.queue("q").send(1))).cancel()
                await asyncio.wait([task])

        async with concurrently(mk.run()):
            await node.deliver(1)
            await node.wait_asked("queue.ack")
            assert ["1"] * len(kept) == await asyncio.gather(*kept)


async def test_a_check_does_not_keep_finished_calls():
    @must_be_awaited
    async def send():
        pass

    check, calls = AwaitCheck(), weakref.WeakSet()
    for _ in range(100):
        calls.add(call := send())
        await call
    gc.collect(0)

    assert (1, None) == (len(calls), check.end())


@pytest.mark.parametrize("fault", ["dropped", "full"])
async def test_an_exit_does_not_acknowledge_a_thread_whose_follow_ups_are_unsent(fault):
    """At an exit, another thread settles the messages, possibly before the event loop has seen their end."""
    seen, is_settled = [], threading.Event()
    async with scripted(queue_ack=FULL) as (mk, node):

        @mk.queue("q").worker
        def job(_):
            api = mufakat if fault == "dropped" else mufakat.sync
            with suppress(mufakat.Overloaded):
                api.current_message().ack(then=[mk.queue("q").draft(2)])
            seen.append(mufakat.current_message())
            assert is_settled.wait(WITHIN_SECONDS)

        async with concurrently(mk.run()):
            await node.deliver(1)
            (message,) = await eventually(lambda: seen)
            message.has_succeeded = True
            try:
                await message.end_through(mk.calls, 0.0)
            finally:
                is_settled.set()

    assert node.of("queue.nack") and all(node.values_of("queue.ack", "then"))


@pytest.mark.parametrize("result", [mufakat.Reject("no"), mufakat.Snooze(5), mufakat.Hold(5, "queue")], ids=repr)
async def test_a_job_that_returns_its_outcome_instead_of_raising_it_fails(result):
    async with working(lambda _: result) as (_, node):
        assert "Raise it instead" in (await node.wait_asked("queue.nack")).body["reason"]


async def test_a_call_that_a_middleware_drops_is_logged_and_changes_no_outcome(caplog):
    class Rejecting(mufakat.Middleware):
        @contextmanager
        def around_job(self, message):
            message.nack()
            yield
            message.reject()

    async with scripted() as (_, node), mufakat.connect(node.address, middleware=[Rejecting()]) as mk:
        mk.queue("q").worker(lambda _: None)
        async with concurrently(mk.run()):
            await node.deliver(1)
            await node.wait_asked("queue.ack")

    assert ["Message.nack", "Message.reject"] == [each.split("`")[1] for each in caplog.messages]
