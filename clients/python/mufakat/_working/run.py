"""One call of `run`: receives messages, starts a job for each, and stops.

| cause of the stop | running jobs | end |
|---|---|---|
| cancellation, `sys.exit(0)` in a job | async jobs are cancelled, and threads finish | the exception propagates |
| another exit code in a job | they get the drain time, then as above | `SystemExit` |
| SIGTERM | they get the drain time, then all are requeued | the process ends |
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any

from .._arguments import seconds
from .._client_base import ClientBase
from .._handler import Handler
from .._threads import Threads
from ..errors import MufakatError
from ..messages import Consumer
from . import sigterm
from .job_runner import JobRunner
from .job_runner import current_message as current_message
from .jobs import Jobs
from .loop_watch import LoopWatch

#: Default time for running jobs after SIGTERM. Docker kills a container 10 s after that signal.
DRAIN_SECONDS = 8.0
DRAIN_SECONDS_MAX = 366 * 86_400.0
#: After the drain time, a cancelled job gets this time for its `finally` blocks.
CLEANUP_SECONDS = 1.0
#: The last requests before the end of the process get this time.
REQUEUE_SECONDS = 1.0

logger: logging.Logger = logging.getLogger("mufakat")


class Run:
    """Runs workers until it is stopped. Create it in the event loop. It is also a `sigterm.Listener`."""

    def __init__(self, client: ClientBase, handlers: Sequence[Handler], drain: float) -> None:
        self._drain_s = seconds(drain, "drain", most=DRAIN_SECONDS_MAX)
        if not handlers:
            raise RuntimeError(
                "No worker is registered on this client. Decorate a function with `@queue.worker()`, using a queue "
                "of this client, and import the module that defines it."
            )
        self._client = client
        self._handlers = tuple(handlers)
        self._loop = asyncio.get_running_loop()
        self._watch = LoopWatch(client)
        self._runner = JobRunner(client, self._watch, self._on_exit)
        self._stopping = asyncio.Event()
        #: The time at which a stop was requested. No job starts afterwards.
        self._stopped_s: float | None = None
        self._is_terminated = False
        self._exit: SystemExit | None = None

    def on_sigterm(self) -> None:
        self._is_terminated = True
        self._stop()

    def enforce_stop(self) -> None:
        # A thread or a blocking call cannot be cancelled, and a blocked loop sends no ack.
        time.sleep(self._drain_s + CLEANUP_SECONDS)
        self._watch.settle_all(REQUEUE_SECONDS)

    def _on_exit(self, error: SystemExit) -> None:
        self._exit = self._exit or error
        self._stop()

    def _stop(self) -> None:
        self._runner.is_stopping = True
        if self._stopped_s is None:
            self._stopped_s = time.monotonic()
        # RuntimeError means that the event loop is closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._stopping.set)

    async def run_until_sigterm(self) -> None:
        with sigterm.listening(self):
            await self.run()

    async def run(self) -> None:
        try:
            with self._watch, ExitStack() as pools:
                async with asyncio.TaskGroup() as group:
                    jobs, receiving = Jobs(group), []
                    for handler in self._handlers:
                        # Workers could occupy the few threads of the loop's default executor, and block DNS lookups.
                        threads = pools.enter_context(closing(Threads(handler.concurrency, handler.name)))
                        receiving.append(group.create_task(self._warn_of_lower_limit(handler)))
                        receiving.append(group.create_task(self._receive(handler, threads, jobs)))
                    await self._stopping.wait()
                    for task in receiving:
                        task.cancel()
                    await self._drain(jobs)
        except ExceptionGroup as errors:
            # `JobRunner` catches the errors of the worker function, so this error comes from `_receive`.
            raise errors.exceptions[0] from None
        if self._is_terminated:
            await self._end_process()
        assert self._exit is not None, "only `SystemExit` and SIGTERM stop a run"
        raise self._exit

    async def _drain(self, jobs: Jobs) -> None:
        assert self._stopped_s is not None, "a stop was requested"
        if running := jobs.unfinished():
            logger.warning("the worker is stopping, and gives %d job(s) up to %g s", running, self._drain_s)
        if unfinished := await jobs.drain(self._stopped_s + self._drain_s - time.monotonic()):
            logger.warning("%d job(s) did not finish within `drain`, which is %g s", unfinished, self._drain_s)

    async def _end_process(self) -> None:
        # Do not close the client. That would release the locks of other code, which runs until the process ends.
        await self._client.wait_requests(REQUEUE_SECONDS)
        sigterm.finished(self)
        # Never return to the program, which has not asked for that. The workers of another client may need more time.
        await asyncio.Event().wait()

    async def _warn_of_lower_limit(self, handler: Handler) -> None:
        # A set would need a request for each queue. `JobRunner` still reports each message at the limit.
        if handler.retry is None or handler.retry.max_attempts is None or not handler.source.is_single:
            return
        # `_receive` reports an unreachable cluster or a missing permission.
        with suppress(MufakatError):
            stats = await self._client.ask("queue.stats", {"queue": handler.source.names[0]}, changes=False)
            if 0 < (limit := stats["settings"]["max_deliveries"]) < handler.retry.max_attempts:
                logger.warning(
                    "%s has max_attempts=%d, but queue %r allows only %d deliveries: raise its `max_deliveries`",
                    handler.name,
                    handler.retry.max_attempts,
                    handler.source.names[0],
                    limit,
                )

    async def _receive(self, handler: Handler, threads: Threads, jobs: Jobs) -> None:
        consumer = Consumer(self._client, handler.source, handler.visibility, handler.concurrency, handler.retry)
        self._watch.follow(consumer)
        with closing(consumer):
            while True:
                message = await consumer.next(Any if handler.is_inferred else handler.type)
                self._watch.keep(message)
                jobs.start(message, self._runner.work(handler, message, threads), handler.name)
