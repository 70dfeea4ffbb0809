"""One call of `run`: receives messages, starts a job for each, and stops.

| cause of the stop | running jobs | end |
|---|---|---|
| cancellation | async jobs and child processes are stopped, and threads finish | the exception propagates |
| the event `stop` | they get the drain time, then as above | `run` returns |
| child processes cannot start | the same | `ChildProcessError` |
| SIGTERM | they get the drain time, then all are requeued | `SystemExit`, when all runs have drained |
"""

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from inspect import iscoroutinefunction
from typing import Any

from .._client.base import ClientBase
from .._locking.exiting import EXIT_CODE
from .._runtime.tasks import start_task
from .._runtime.threads import Threads
from .._values.arguments import seconds
from ..errors import MufakatError
from ..messages import Consumer
from . import sigterm
from .declaring import keep_schedules
from .handler import Handler
from .job_runner import Caller, JobRunner
from .jobs import Jobs
from .local_caller import LocalCaller
from .logs import enable_logger
from .loop_watch import LoopWatch
from .processes import is_in_child

#: Default time for running jobs after SIGTERM. Docker kills a container 10 s after that signal.
DRAIN_SECONDS = 8.0
DRAIN_SECONDS_MAX = 366 * 86_400.0
#: After the drain time, a cancelled job gets this time for its `finally` blocks.
CLEANUP_SECONDS = 1.0
#: A job that is abandoned at the exit is cancelled at this interval.
ABANDON_SECONDS = 0.05

logger: logging.Logger = logging.getLogger("mufakat")


def check_can_run(handlers: Sequence[Handler]) -> None:
    if not handlers:
        raise RuntimeError(
            "No worker is registered on this client. Decorate a function with `@queue.worker()`, using a queue "
            "of this client, and import the module that defines it."
        )
    if is_in_child():
        raise RuntimeError(
            "`run` was called in the child process of a worker, which imports the program again. Call it only "
            'under `if __name__ == "__main__":`, or use `mufakat worker`.'
        )


class Run:
    """Runs workers until it is stopped. Create it in the event loop. It is also a `sigterm.Listener`."""

    def __init__(self, client: ClientBase, handlers: Sequence[Handler], drain: float) -> None:
        self._drain_s = seconds(drain, "drain", most=DRAIN_SECONDS_MAX)
        check_can_run(handlers)
        enable_logger()
        self.drain_seconds_max: float = self._drain_s + CLEANUP_SECONDS
        self._client = client
        self._handlers = tuple(handlers)
        self._loop = asyncio.get_running_loop()
        self._watch = LoopWatch(client)
        self._runner = JobRunner(client, self._watch)
        self._stopping = asyncio.Event()
        #: Set after SIGTERM, when all runs of the process have drained.
        self._exiting = asyncio.Event()
        #: The time at which a stop was requested. No job starts afterwards.
        self._stopped_s: float | None = None
        self._is_terminated = False
        self._error: Exception | None = None

    def on_sigterm(self) -> None:
        self._is_terminated = True
        self.stop()

    def requeue(self, delay: float, seconds: float) -> None:
        self._watch.settle_all(delay, seconds)

    def on_exit(self) -> None:
        self._set_soon(self._exiting)

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self.stop()

    def stop(self) -> None:
        """Starts the drain. Thread-safe."""
        self._runner.is_stopping = True
        if self._stopped_s is None:
            self._stopped_s = time.monotonic()
        self._set_soon(self._stopping)

    def _set_soon(self, event: asyncio.Event) -> None:
        # RuntimeError means that the event loop is closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(event.set)

    async def run_until(self, stop: asyncio.Event | None) -> None:
        """Runs for the asyncio client. `blocking` is the counterpart for the sync client."""
        if stop is not None and not (hasattr(stop, "is_set") and iscoroutinefunction(getattr(stop, "wait", None))):
            raise TypeError(f"`stop` is {stop!r}, but must be an `asyncio.Event`.")
        if stop is not None and stop.is_set():
            self.stop()
        with sigterm.listening(self):
            if stop is None:
                sigterm.warn_if_unheard()
            await self.run(stop)
        if self._is_terminated:
            sigterm.hide_exit_of(asyncio.all_tasks())
        self.raise_exit()

    def raise_exit(self) -> None:
        """Raises the cause of the stop after `run` has returned, unless that was `stop`."""
        if self._is_terminated:
            raise SystemExit(EXIT_CODE)
        if self._error is not None:
            raise self._error

    async def run(self, stop: asyncio.Event | None = None) -> None:
        """Returns when the jobs have drained. After SIGTERM, it also waits for the other runs of the process."""
        await self._serve(stop)
        # The program may end at once, without closing the client.
        await self._client.wait_requests(sigterm.REQUEUE_SECONDS)
        if self._is_terminated:
            sigterm.drained(self)
            await self._exiting.wait()

    async def _serve(self, stop: asyncio.Event | None) -> None:
        try:
            async with AsyncExitStack() as stack:
                stack.enter_context(self._watch)
                handlers = self._handlers if self._stopped_s is None else ()
                callers = [await self._open_caller(each, stack) for each in handlers]
                # All pools close first, so that their children exit at the same time.
                for caller in callers:
                    stack.callback(caller.close)
                async with asyncio.TaskGroup() as group:
                    jobs, receiving = Jobs(group), []
                    # This task is not in the group, because it must work while the group waits for the jobs.
                    stack.callback(start_task(self._abandon(jobs), name="mufakat waits for the exit").cancel)
                    if stop is not None:
                        receiving.append(start_task(self._stop_at(stop), group=group))
                    for handler, caller in zip(handlers, callers, strict=True):
                        receiving.append(start_task(self._warn_of_lower_limit(handler), group=group))
                        receiving.append(start_task(self._receive(handler, caller, jobs), group=group))
                    receiving.append(start_task(keep_schedules(self._client, handlers), group=group))
                    await self._stopping.wait()
                    for task in receiving:
                        task.cancel()
                    await self._drain(jobs)
        except ExceptionGroup as errors:
            # `JobRunner` catches the errors of the worker function, so this error comes from another task.
            raise errors.exceptions[0] from None

    async def _open_caller(self, handler: Handler, stack: AsyncExitStack) -> Caller:
        if handler.processes is not None and self.can_start_processes():
            # Other workers need not pay for the import of `multiprocessing`.
            from .processes.pool import Pool

            return await stack.enter_async_context(Pool(self._client, handler, self._fail))
        # Workers could occupy the few threads of the loop's default executor, and block DNS lookups.
        return LocalCaller(self._client, handler, Threads(handler.concurrency, handler.name))

    def can_start_processes(self) -> bool:
        """A simulation replaces this method, because a child process uses real time and real sockets."""
        return True

    async def _stop_at(self, stop: asyncio.Event) -> None:
        await stop.wait()
        self.stop()

    async def _abandon(self, jobs: Jobs) -> None:
        """Ends the wait for the threads of unfinished jobs, whose messages `requeue` has settled."""
        await self._exiting.wait()
        while jobs.running:
            await jobs.drain(0.0)
            await asyncio.sleep(ABANDON_SECONDS)

    async def _drain(self, jobs: Jobs) -> None:
        assert self._stopped_s is not None, "a stop was requested"
        if running := jobs.unfinished():
            logger.warning("the worker is stopping, and gives %d job(s) up to %g s", running, self._drain_s)
        if unfinished := await jobs.drain(self._stopped_s + self._drain_s - time.monotonic()):
            logger.warning("%d job(s) did not finish within `drain`, which is %g s", unfinished, self._drain_s)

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

    async def _receive(self, handler: Handler, caller: Caller, jobs: Jobs) -> None:
        consumer = Consumer(self._client, handler.source, handler.visibility, handler.concurrency, handler.retry)
        self._watch.follow(consumer)
        with closing(consumer):
            await caller.serve(consumer)
            while True:
                message = await consumer.next(Any)
                self._watch.keep(message)
                jobs.start(message, self._runner.work(handler, message, caller), handler.name)
