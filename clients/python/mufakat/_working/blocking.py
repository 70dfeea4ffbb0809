"""`run` of the sync client. The workers run in the client's event loop, and the caller's thread waits."""

import asyncio
from contextlib import suppress
from inspect import iscoroutinefunction
from signal import SIGINT
from threading import Event, Thread

from .._client.base import ClientBase
from .._runtime.signal_copies import SignalCopies
from .._runtime.tasks import start_task
from .._runtime.threads import Portal
from ..errors import Unavailable
from . import sigterm
from .run import Run

#: The thread that waits for `stop` checks at this interval whether the run has ended for another reason.
FORGET_SECONDS = 5.0


def run_blocking(portal: Portal, client: ClientBase, drain: float, stop: Event | None) -> None:
    if stop is not None and (not hasattr(stop, "is_set") or iscoroutinefunction(getattr(stop, "wait", None))):
        raise TypeError(f"`stop` is {stop!r}, but must be a `threading.Event`.")
    running: list[asyncio.Task[None]] = []
    has_ended = is_cancelled = False
    interrupts = SignalCopies()

    async def create() -> Run:
        return Run(client, client.workers, drain)

    async def see() -> None:
        running.append(task := start_task(run.run()))
        await asyncio.wait(running)
        await task

    async def cancel() -> None:
        nonlocal is_cancelled
        for task in running:
            # A second cancellation would skip the wait for the threads.
            if not is_cancelled:
                is_cancelled = task.cancel()
            await asyncio.wait(running)

    def wait_cancelled() -> None:
        while True:
            try:
                return portal.run(cancel())
            except KeyboardInterrupt:
                if not interrupts.is_copy(SIGINT):
                    raise

    def pass_on(event: Event) -> None:
        while not has_ended:
            if event.wait(FORGET_SECONDS):
                run.stop()
                return

    run = portal.run(create())
    with sigterm.listening(run):
        try:
            if stop is None:
                sigterm.warn_if_unheard()
            elif stop.is_set():
                run.stop()
            else:
                # The caller must not wait itself: its signal handler may set the event, whose lock is not reentrant.
                Thread(target=pass_on, args=(stop,), name="mufakat waits for `stop`", daemon=True).start()
            portal.run(see())
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt):
                interrupts.count(SIGINT)
            with suppress(Unavailable):
                wait_cancelled()
            raise
        finally:
            has_ended = True
        run.raise_exit()
