"""Tests `Reject`, `Snooze`, `Hold`, `timeout` and the attributes of a message. `test_mixed_jobs` adds faults."""

import asyncio
import gc
import pickle
import sys
import threading
import time
import weakref
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from types import ModuleType

import pytest

import mufakat
import mufakat.sync
from mufakat import Backoff, Hold, Middleware, Reject, Snooze
from mufakat.outcomes import outcome_of
from tests.helpers import WITHIN_SECONDS, code_blocks, eventually
from tests.library.queue_tools import has_stats, simulated, working
from tests.library.scripted import concurrently, scripted

ONCE = Backoff(max_attempts=1)


def group(*errors):
    return ExceptionGroup("tasks", errors)


@pytest.mark.parametrize(
    ("error", "expected", "when_interrupted"),
    [
        (OSError(), ("failed", 0, None), "interrupted"),
        (KeyboardInterrupt(), ("stopped", 0, None), "interrupted"),
        (Reject("no"), ("rejected", 0, None), "rejected"),
        (Snooze(5), ("snoozed", 5, None), "snoozed"),
        (Hold(5, "group"), ("held", 5, "group"), "held"),
        (group(Snooze(5), group(Snooze(9))), ("snoozed", 9, None), "snoozed"),
        (group(Snooze(5), OSError()), ("failed", 0, None), "interrupted"),
        (group(Snooze(60), OSError(), Hold(5, "group"), Hold(9, "queue")), ("held", 9, "queue"), "held"),
        (group(Snooze(5), OSError(), group(Reject("no"))), ("rejected", 0, None), "rejected"),
        (group(Hold(5, "queue"), Reject("no")), ("rejected", 5, "queue"), "rejected"),
        (BaseExceptionGroup("tasks", [Reject("no"), KeyboardInterrupt()]), ("stopped", 0, None), "interrupted"),
    ],
)
def test_outcome_of_an_error(error, expected, when_interrupted):
    outcome = outcome_of(error)

    assert expected == (outcome.kind, outcome.seconds, outcome.hold)
    assert when_interrupted == outcome_of(error, is_interrupted=True).kind


@pytest.mark.parametrize("error", [Reject("no"), Snooze(5), Hold(5, "group")])
def test_request_survives_a_process_pool(error):
    assert vars(error) == vars(pickle.loads(pickle.dumps(error)))


@pytest.mark.parametrize("seconds", [-1, float("nan"), 1e9])
def test_snooze_that_the_cluster_would_refuse_fails_where_it_is_raised(seconds):
    with pytest.raises(ValueError, match="`seconds` is"):
        Snooze(seconds)


async def test_other_errors_beside_a_hold_are_logged(caplog):
    async def work(_):
        raise group(Hold(5, "queue"), OSError("disk full"))

    async with working(work) as (_, node):
        assert "queue" == (await node.wait_asked("queue.nack")).body["hold"]

    assert "OSError: disk full" in caplog.text


@pytest.mark.parametrize(
    ("base", "members", "operation", "reason"),
    [
        (OSError, {"__str__": lambda error: error.missing}, "queue.nack", "Own: <str() failed>"),
        (Reject, {}, "queue.reject", "404"),
        (Reject, {"reason": 410}, "queue.reject", "410"),
        (Snooze, {}, "queue.nack", "Own: <str() failed>"),
        (Hold, {"seconds": 5}, "queue.nack", "Own: <str() failed>"),
    ],
)
async def test_error_with_its_own_constructor_or_text_does_not_end_the_worker(base, members, operation, reason):
    async def work(_):
        raise type("Own", (base,), {"__init__": lambda *_: None, **members})(404)

    async with working(work) as (running, node):
        assert reason == (await node.wait_asked(operation)).body["reason"]
        assert not running.done()


@pytest.mark.parametrize("middleware", [[], [Middleware()]])
async def test_variables_of_a_job_that_raises_are_freed_without_the_garbage_collector(middleware):
    variables = []

    async def work(_):
        variable = threading.Event()
        variables.append(weakref.ref(variable))
        # pytest would keep the log record of a failure, and with it the traceback.
        raise Snooze(5)

    async with scripted() as (client, node):
        client.middleware = middleware
        client.queue("q").worker(work)
        gc.disable()
        try:
            async with concurrently(client.run()):
                await node.deliver(1)
                await node.wait_asked("queue.nack")
                await eventually(lambda: variables[0]() is None)
        finally:
            gc.enable()


def test_block_of_the_sync_client_snoozes_and_rejects(node, key):
    with mufakat.sync.connect(node) as client:
        queue, before = client.queue(key, retry=ONCE), datetime.now(UTC)
        queue.send(1, group="acme")
        for error in (Snooze(0), Hold(0.01, "group"), Reject("gone")):
            with pytest.raises(type(error)), queue.take(wait=WITHIN_SECONDS) as message:
                assert (1, "acme", True) == (message.delivery, message.group, message.is_last_attempt)
                assert abs((message.sent_at - before).total_seconds()) < WITHIN_SECONDS
                raise error

        assert ["gone"] == [each.reason for each in queue.dead.list()]


@pytest.mark.long
@simulated
async def test_message_that_always_holds_lets_the_others_pass(cluster, mk):
    queue, done = mk.queue("q"), []
    await queue.send_many(range(4))

    @queue.worker(concurrency=1, retry=ONCE)
    async def work(number: int) -> None:
        if number == 0:
            raise Hold(1, "queue")
        done.append(number)

    async with concurrently(mk.run()):
        await asyncio.sleep(10)

    assert [1, 2, 3] == done and await has_stats(queue, dead=0)


# Time limits


async def hangs(_):
    await asyncio.sleep(3_600)


async def returns_when_cancelled(_):
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(3_600)


async def snoozes_when_cancelled(_):
    await returns_when_cancelled(_)
    raise Snooze(1)


async def hangs_after_a_failed_task_group(_):
    """This group cancels the job's task for a moment, which must not count as a timeout."""

    async def fail():
        raise OSError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())
    await asyncio.sleep(3_600)


def hangs_behind_a_decorator(payload):
    return hangs(payload)


@pytest.mark.parametrize(
    "function",
    [
        hangs,
        returns_when_cancelled,
        snoozes_when_cancelled,
        hangs_after_a_failed_task_group,
        hangs_behind_a_decorator,
    ],
)
async def test_async_job_that_exceeds_its_timeout_fails(function):
    async with working(function, timeout=0.01) as (_, node):
        nack = (await node.wait_asked("queue.nack")).body

    assert "TimeoutError: The job has exceeded its `timeout` of 0.01 s." == nack["reason"] and "unseen" not in nack


async def test_own_timeout_of_a_job_keeps_its_text():
    async def work(_):
        raise TimeoutError("the database")

    async with working(work, timeout=60) as (_, node):
        assert "TimeoutError: the database" == (await node.wait_asked("queue.nack")).body["reason"]


@pytest.mark.long
@simulated
async def test_late_thread_is_logged_once_and_keeps_its_message(cluster, mk, caplog):
    queue, started = mk.queue("q"), []
    await queue.send_many([59, 600])

    def call_the_bank(seconds):
        time.sleep(seconds)

    @queue.worker(timeout=60, retry=ONCE)
    def work(seconds: int) -> None:
        started.append(seconds)
        call_the_bank(seconds)

    async with concurrently(mk.run()):
        await asyncio.sleep(59.9)
        assert [] == caplog.messages
        await asyncio.sleep(500)
        assert await has_stats(queue, in_flight=1)
        await asyncio.sleep(60)

    (text,) = caplog.messages
    assert "work has exceeded its `timeout` of 60 s on <Message 2" in text and "in call_the_bank" in text
    assert [59, 600] == sorted(started) and await has_stats(queue, acknowledged_total=2, dead=0)


@pytest.mark.long
@simulated
async def test_cancelled_worker_waits_for_its_simulated_thread(cluster, mk):
    """Regression: the cancellation crashed the simulation."""
    queue = mk.queue("q")
    queue.worker(lambda _: time.sleep(5))
    await queue.send(1)

    async with concurrently(mk.run()):
        await asyncio.sleep(1)

    assert await has_stats(queue, acknowledged_total=1)


@pytest.mark.long
@pytest.mark.parametrize("stop_s", [1, 20])
@simulated
async def test_thread_of_a_cancelled_message_keeps_its_place_while_its_worker_stops(cluster, mk, stop_s):
    """Regression: the stop and the message's cancellation together counted as a second Ctrl-C."""
    queue = mk.queue("q", visibility=30)
    queue.worker(lambda _: time.sleep(60))
    message_id = await queue.send(1)

    async with concurrently(mk.run()) as running:
        asyncio.get_running_loop().call_later(stop_s, running.cancel)
        await asyncio.sleep(2)
        await queue.cancel(message_id)
        await asyncio.sleep(55)
        assert not running.done() and await has_stats(queue, in_flight=1)
        await asyncio.sleep(5)
        assert running.done() and await has_stats(queue, in_flight=0)


# Middleware

SPAN: ContextVar[str] = ContextVar("span")


class Recording(Middleware):
    def __init__(self):
        self.outcomes = []

    @contextmanager
    def around_job(self, message):
        assert message is mufakat.current_message()
        token = SPAN.set(f"span of {message.payload}")
        try:
            yield
        finally:
            SPAN.reset(token)
            self.outcomes.append((message.outcome.kind, type(message.outcome.error)))


@pytest.mark.parametrize(
    ("settle", "expected"),
    [
        (lambda message: message.ack(), "succeeded"),
        (lambda message: message.nack(60), "failed"),
        (lambda message: message.nack(60, hold="queue"), "held"),
        (lambda message: message.give_back(60), "snoozed"),
        (lambda message: message.reject(), "rejected"),
    ],
)
async def test_middleware_sees_how_a_job_has_settled_its_own_message(settle, expected):
    recording = Recording()
    async with (
        scripted() as (_, node),
        mufakat.connect(node.address, middleware=[recording]) as client,
    ):
        client.queue("q").worker(lambda _: settle(mufakat.current_message()))
        async with concurrently(client.run()):
            await node.deliver(1)
            await eventually(lambda: recording.outcomes)

        assert [(expected, type(None))] == recording.outcomes
        assert 1 == sum(len(node.of(f"queue.{each}")) for each in ("ack", "nack", "reject"))


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_worker_of_the_sync_client_has_all_outcomes(kind, node, key, caplog):
    """The thread waits for the log of its timeout, and then fails by itself."""
    recording, spans, stop = Recording(), [], threading.Event()
    errors = [Snooze(0), Hold(0.01, "queue"), None, Reject("gone")]

    def next_error():
        spans.append((SPAN.get(), mufakat.current_message().delivery))
        if len(errors) == 1:
            stop.set()
        if error := errors.pop(0):
            raise error

    async def in_task(_):
        next_error()
        await asyncio.sleep(3_600)

    def in_thread(_):
        next_error()
        assert is_logged.wait(WITHIN_SECONDS)
        raise TimeoutError

    def run():
        with mufakat.sync.connect(node, middleware=[recording]) as client:
            queue = client.queue(key, retry=Backoff(first=0.01, max_attempts=2))
            queue.worker(timeout=0.05)(in_task if kind == "async" else in_thread)
            queue.send(7)
            client.run(stop=stop)
            return [each.reason for each in queue.dead.list()]

    is_logged = threading.Event()
    running = asyncio.create_task(asyncio.to_thread(run))
    try:
        await eventually(lambda: "in in_thread" in caplog.text or "in in_task" in caplog.text)
        is_logged.set()
        await eventually(running.done)
    finally:
        stop.set()

    assert ["gone"] == await running
    assert [("span of 7", delivery) for delivery in (1, 1, 1, 2)] == spans
    assert [("snoozed", Snooze), ("held", Hold), ("failed", TimeoutError), ("rejected", Reject)] == recording.outcomes


@pytest.mark.long
def test_example_of_the_guide_passes(monkeypatch):
    blocks = {block.partition("\n")[0]: block for block in code_blocks("guides/workers.md", "python")}
    monkeypatch.setitem(sys.modules, "invoices", invoices := ModuleType("invoices"))
    exec(blocks["# invoices.py"], vars(invoices))
    exec(blocks["# test_invoices.py"], example := {})

    example["test_only_the_timeout_and_the_rejection_use_attempts"]()

    assert [] == example["Bank"].answers
