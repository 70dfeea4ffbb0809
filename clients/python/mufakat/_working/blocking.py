"""`run` of the sync client. The workers run in the client's event loop, and the caller's thread waits."""

import asyncio
from contextlib import suppress
from inspect import iscoroutinefunction
from threading import Event, Thread

from .._client.base import ClientBase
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
    has_ended = False

    async def create() -> Run:
        return Run(client, client.workers, drain)

    async def see() -> None:
        running.append(task := start_task(run.run()))
        await asyncio.wait(running)
        await task

    async def cancel() -> None:
        for task in running:
            task.cancel()
            await asyncio.wait(running)

    def pass_on(event: Event) -> None:
        while not has_ended:
            if event.wait(FORGET_SECONDS):
                run.stop()
                return

    run = portal.run(create())
    with sigterm.listening(run):
        try:
            if stop is not None and stop.is_set():
                run.stop()
            elif stop is not None:
                # The caller must not wait itself: its signal handler may set the event, whose lock is not reentrant.
                Thread(target=pass_on, args=(stop,), name="mufakat waits for `stop`", daemon=True).start()
            portal.run(see())
        except BaseException:
            with suppress(Unavailable):
                portal.run(cancel())
            raise
        finally:
            has_ended = True
        run.raise_exit()
