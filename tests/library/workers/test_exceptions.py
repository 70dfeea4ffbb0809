"""Tests that an exception of a job fails only that job, and that a stop from outside still stops the worker."""

import asyncio
import signal
import sys

import pytest

import mufakat
import mufakat.sync
from mufakat._working.calling import EXITED
from tests.library import interpreters
from tests.library.queue_tools import working
from tests.library.scripted import concurrently, scripted


class Panic(BaseException):
    """Like the exception of a Rust extension."""


REASONS = {
    "Panic: out of bounds": lambda: Panic("out of bounds"),
    "SystemExit: 2": lambda: SystemExit(2),
    "SystemExit: bad option": lambda: SystemExit("bad option"),
    "RuntimeError: The function raised KeyboardInterrupt.": KeyboardInterrupt,
    "RuntimeError: The function raised GeneratorExit.": GeneratorExit,
    "BaseExceptionGroup: tasks (1 sub-exception)": lambda: BaseExceptionGroup("tasks", [Panic()]),
    "RuntimeError: The function raised BaseExceptionGroup.": lambda: BaseExceptionGroup("tasks", [SystemExit()]),
}


def raising(make_error, kind):
    def in_thread(number):
        if number == 1:
            raise make_error()

    async def in_task(number):
        in_thread(number)

    return in_task if kind == "async" else in_thread


@pytest.fixture
def handled_ctrl_c():
    """`asyncio.run` installs a handler too."""
    before = signal.signal(signal.SIGINT, lambda *_: None)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("kind", ["async", "thread"])
@pytest.mark.parametrize("reason", REASONS)
async def test_any_exception_fails_only_its_attempt_and_is_logged(kind, reason, caplog, handled_ctrl_c):
    async with working(raising(REASONS[reason], kind)) as (running, node):
        nack = await node.wait_asked("queue.nack")
        await node.deliver(2)
        await node.wait_asked("queue.ack")

        assert (nack.body["reason"], "unseen" in nack.body, running.done()) == (reason, False, False)
    assert "failed on <Message 1" in caplog.text


@pytest.mark.parametrize("kind", ["async", "thread"])
@pytest.mark.parametrize("code", [0, None])
async def test_clean_exit_makes_a_dead_letter_at_once(kind, code, caplog):
    async with working(raising(lambda: SystemExit(code), kind)) as (running, node):
        reject = await node.wait_asked("queue.reject")
        await node.deliver(2)
        await node.wait_asked("queue.ack")

        assert (reject.body["reason"], running.done()) == (EXITED, False)
    assert "must return instead" in caplog.text and "SystemExit" in caplog.text


async def test_cancellation_of_the_worker_is_no_failure(caplog):
    started = asyncio.Event()

    async def job(_):
        started.set()
        await asyncio.Event().wait()

    async with scripted() as (client, node):
        client.queue("q").worker(job)
        async with concurrently(client.run()):
            await node.deliver(1)
            await started.wait()

        assert "reason" not in (await node.wait_asked("queue.nack")).body
    assert "failed" not in caplog.text


PROGRAM = """
import asyncio, signal, sys
import mufakat, mufakat.sync

address, queue, client, cause = sys.argv[1:]

async def leave():
    sys.exit(7)

async def job(_):
    if cause == "task":
        await asyncio.create_task(leave())
    elif cause == "handler":
        signal.signal(signal.SIGUSR1, lambda *_: sys.exit(7))
        signal.raise_signal(signal.SIGUSR1)
    else:
        signal.raise_signal(signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
mk = (mufakat.sync if client == "sync" else mufakat).connect(address)
mk.queue(queue).worker(retry=mufakat.Backoff(max_attempts=1))(job)
try:
    if client == "sync":
        mk.run()
    else:
        asyncio.new_event_loop().run_until_complete(mk.run())
except KeyboardInterrupt:
    sys.exit(7)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("client", "cause"), [("async", "task"), ("sync", "task"), ("async", "handler"), ("async", "Ctrl-C")]
)
def test_stop_from_outside_the_job_ends_the_worker(client, cause, node, key, tmp_path):
    (tmp_path / "worker.py").write_text(PROGRAM)
    with mufakat.sync.connect(node) as observer:
        observer.queue(key).send(1)

        done = interpreters.run([sys.executable, "worker.py", node, key, client, cause], cwd=tmp_path)

        assert (done.returncode, observer.queue(key).stats()["dead"]) == (7, 0)
