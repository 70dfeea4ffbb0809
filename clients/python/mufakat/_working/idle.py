"""`run_until_idle`: takes the ready messages of all workers, and runs one job at a time."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing
from typing import Any, Self

from .._client.base import ClientBase
from .._runtime.tasks import start_task
from .._runtime.threads import Threads
from ..messages import Consumer
from ..outcomes import Outcome
from .job_runner import JobRunner
from .local_caller import LocalCaller
from .loop_watch import LoopWatch
from .run import check_can_run

#: Default maximum number of jobs. A job that sends itself again would otherwise hang the test.
JOBS_MAX = 10_000


async def run_until_idle(client: ClientBase, threads: Threads, jobs_max: int) -> list[Outcome]:
    check_can_run(client.workers)
    outcomes: list[Outcome] = []
    with LoopWatch(client) as watch, ExitStack() as stack:
        runner = JobRunner(client, watch, outcomes.append)
        consumers = [
            (each, stack.enter_context(closing(Consumer(client, each.source, each.visibility, 0, each.retry))))
            for each in client.workers
        ]
        is_idle = False
        while not is_idle:
            is_idle = True
            for handler, consumer in consumers:
                for message in await consumer.take(Any, 1, 0.0):
                    if len(outcomes) >= jobs_max:
                        await message.give_back()
                        raise RuntimeError(f"{message!r} is ready after {jobs_max:,} jobs. Raise `max_jobs`.")
                    is_idle = False
                    watch.keep(message)
                    # A separate task protects the caller from the job's context variables and its cancellation.
                    await start_task(runner.work(handler, message, LocalCaller(client, handler, threads)))
    return outcomes


class CallingThread(Threads):
    """Takes the place of a thread pool, and leaves the work to the caller of `Portal.run_with`."""

    def __init__(self) -> None:
        super().__init__(1, "the calling thread")
        self._wake: Callable[[], Coroutine[Any, Any, object]]
        self._waking: asyncio.Task[object] | None = None

    def woken_by(self, wake: Callable[[], Coroutine[Any, Any, object]]) -> Self:
        self._wake = wake
        return self

    def submit(self, work: Callable[[], object]) -> None:
        self._backlog.append(work)
        self._waking = start_task(self._wake())

    def work(self) -> None:
        self._backlog.popleft()()
