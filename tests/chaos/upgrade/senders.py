"""Defines the queues of a run, their consumers, and the senders of jobs.

A sender sends a job, waits until it is done, pauses, and sends the next job. Each queue has more consumer slots
than jobs, so a consumer is always waiting when a job is sent.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

from celery import Celery
from taskiq.kicker import AsyncKicker

import mufakat
import mufakat.celery
from mufakat.taskiq import MufakatBroker
from tests.chaos.upgrade import programs
from tests.chaos.upgrade.programs import LONG_SECONDS, SHORT_SECONDS, Program, Run, broker_of, taker

#: If a job is overdue by this time, the sender continues with the next job.
PATIENCE_SECONDS = 10.0

Send = Callable[[dict[str, Any]], Awaitable[object]]


@asynccontextmanager
async def by_library(run: Run, queue: str) -> AsyncIterator[Send]:
    async with mufakat.connect(run.nodes) as client:
        yield client.queue(queue).send


@asynccontextmanager
async def by_celery(run: Run, queue: str) -> AsyncIterator[Send]:
    with Celery(broker=broker_of(run), set_as_current=False) as app:
        app.conf.task_default_queue = queue
        yield lambda job: asyncio.to_thread(app.send_task, "work", [job], ignore_result=True)


@asynccontextmanager
async def by_taskiq(run: Run, queue: str) -> AsyncIterator[Send]:
    broker = MufakatBroker(run.nodes, queue_name=queue)
    try:
        yield AsyncKicker[[dict[str, Any]], None]("work", broker, {}).kiq
    finally:
        await broker.shutdown()


@dataclass(frozen=True, slots=True)
class QueueSetup:
    queue: str
    consumers: tuple[Program, ...]
    #: The durations of the jobs. Each entry has its own sender.
    seconds: tuple[float, ...] = (SHORT_SECONDS, LONG_SECONDS)
    #: The longest pause between two jobs.
    pause_seconds: float = 0.5
    sender: Callable[[Run, str], AbstractAsyncContextManager[Send]] = by_library


#: Queues with cheap consumers that run in this process.
IN_PROCESS = (
    QueueSetup("coroutines", (programs.coroutine_worker,) * 2),
    QueueSetup("threads", (programs.thread_worker,) * 2),
    QueueSetup("taken", (lambda run: taker(run, "taken", 1.0),) * 12, (*(SHORT_SECONDS,) * 6, LONG_SECONDS), 0.05),
    QueueSetup("idle", (lambda run: taker(run, "idle", 60.0),) * 3, (SHORT_SECONDS,), 3.0),
)
#: Queues with consumers that run as subprocesses.
COMMANDS = (
    QueueSetup("command", (programs.queue_run,), pause_seconds=2.0),
    QueueSetup("celery", (programs.celery_worker,), pause_seconds=1.0, sender=by_celery),
    QueueSetup("taskiq", (programs.taskiq_worker,), pause_seconds=1.0, sender=by_taskiq),
)


def sends(setup: QueueSetup, seconds: float) -> Program:
    """Returns a program that sends jobs of the given duration until it is cancelled."""

    async def send_jobs(run: Run) -> None:
        chance = run.chance()
        async with setup.sender(run, setup.queue) as send:
            while True:
                job = run.judge.new_job(setup.queue)
                await send({"id": job.id, "seconds": seconds})
                job.sent_s = time.monotonic()
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds + PATIENCE_SECONDS):
                        await job.done.wait()
                await asyncio.sleep(chance.random() * setup.pause_seconds)

    return send_jobs
