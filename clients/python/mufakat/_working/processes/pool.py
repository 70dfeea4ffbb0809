"""The child processes of one worker."""

import asyncio
import logging
from collections.abc import Callable
from multiprocessing.util import Finalize
from threading import RLock
from typing import Any, Self

from ..._client.base import ClientBase
from ..._consuming.results import Encoded
from ..._runtime.system_threads import has_greenlets
from ..._runtime.tasks import start_task
from ...messages import Consumer, Message
from ..handler import Handler
from ..time_limit import TimeLimit
from .child import Child, NotStarted
from .errors import error_of
from .frames import Failure
from .guard import Guard, kill_tree
from .parent import job_frame
from .setup import setup_frame

#: A child gets this time to import the program.
START_SECONDS_MAX = 600.0
#: The worker stops after this many failed starts in a row, or after the first one if no child has ever started.
FAILED_STARTS_MAX = 3
RESTART_SECONDS = 1.0

logger: logging.Logger = logging.getLogger("mufakat")


class Pool:
    """Keeps `concurrency` children during an `async with` block. `on_error` is called if they cannot start."""

    def __init__(self, client: ClientBase, handler: Handler, on_error: Callable[[Exception], None]) -> None:
        if has_greenlets():
            raise RuntimeError(f"The worker {handler.name} has `processes`, which gevent cannot start in a thread.")
        self._client = client
        self._handler = handler
        self._on_error = on_error
        self._setup = setup_frame(client, handler)
        self._children: set[Child] = set()
        self._ready: set[Child] = set()
        self._consumer: Consumer | None = None
        #: May also hold children that have died in the meantime.
        self._idle: asyncio.Queue[Child] = asyncio.Queue()
        self._has_started = asyncio.Event()
        #: Guards the start of a child against `_kill` in another thread.
        self._starting = RLock()
        self._is_closed = False

    async def __aenter__(self) -> Self:
        self._guard = Guard()
        # The program may exit while `run` continues in another thread. `multiprocessing` would wait for the children.
        self._finalize = Finalize(None, self._kill, exitpriority=0)
        name = f"mufakat keeps a process for {self._handler.name}"
        self._keepers = [start_task(self._keep(each == 0), name=name) for each in range(self._handler.concurrency)]
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
        try:
            await asyncio.wait(self._keepers)
        finally:
            self._finalize()
            self._guard.end()

    def close(self) -> None:
        """Asks the children to exit. The end of the block waits for that."""
        # The flag also ends a keeper that ignores its cancellation, because it waits for a killed child.
        if not self._is_closed:
            self._is_closed = True
            for each in self._keepers:
                each.cancel()

    def _kill(self) -> None:
        """Kills the children for good. Any thread may call this method."""
        with self._starting:
            self._is_closed = True
        for each in self._children.copy():
            kill_tree(each.handle)

    async def serve(self, consumer: Consumer) -> None:
        """Waits for the first child. The consumer then takes only as many messages as children can start."""
        await self._has_started.wait()
        self._consumer = consumer
        self._resize()

    def _resize(self) -> None:
        self._ready = {each for each in self._ready if not each.spent.is_set()}
        if self._consumer is not None:
            self._consumer.resize(len(self._ready))

    async def call(self, message: Message[Any]) -> None:
        try:
            frame = job_frame(message)
        except Exception as error:
            raise TypeError(f"A child process cannot get the payload or the notes: {error}") from error
        try:
            end = await self._run(message, frame)
        except NotStarted:
            # Only one more child gets the job, because the size of its payload may be the cause.
            end = await self._run(message, frame)
        if isinstance(end, Failure):
            raise error_of(end)
        message.on_returned(Encoded(end) if end else None)

    async def _run(self, message: Message[Any], frame: bytes) -> dict[str, Any] | Failure:
        try:
            while (child := await self._idle.get()).spent.is_set():
                pass
        except asyncio.CancelledError:
            # An idle child has died, and the job has waited for its successor.
            message.is_interrupted = True
            raise
        try:
            if self._handler.timeout is None:
                return await child.run(message, frame)
            async with TimeLimit(float(self._handler.timeout), self._handler.name, message).cancelling():
                return await child.run(message, frame)
        finally:
            if child.spent.is_set():
                # The ack must not fetch a message for this child.
                self._resize()
            else:
                self._idle.put_nowait(child)

    async def _keep(self, is_first: bool) -> None:
        """Keeps one child at a time. The first starts alone, so that a broken import is reported once."""
        if not is_first:
            await self._has_started.wait()
        failures = 0
        while not self._is_closed:
            try:
                await self._live()
                failures = 0
            except Exception as error:
                if self._is_closed:
                    return
                failures += 1
                text = f"A child process of the worker {self._handler.name} cannot start: {error}"
                if failures == FAILED_STARTS_MAX or not self._has_started.is_set():
                    self._on_error(ChildProcessError(text))
                    return
                logger.error("%s", text)
                await asyncio.sleep(RESTART_SECONDS)

    async def _live(self) -> None:
        with self._starting:
            if self._is_closed:
                return
            self._children.add(child := Child(self._client.background))
        self._guard.add(child.handle.pid)
        try:
            try:
                await asyncio.wait_for(child.prepare(self._setup), START_SECONDS_MAX)
            except TimeoutError:
                raise ChildProcessError(f"its imports have taken more than {START_SECONDS_MAX:g} s") from None
            self._has_started.set()
            self._idle.put_nowait(child)
            self._ready.add(child)
            self._resize()
            await child.spent.wait()
            self._resize()
            has_died = child.has_died_idle
        finally:
            await child.end()
            self._guard.remove(child.handle.pid)
            self._children.remove(child)
        if has_died:
            logger.warning("an idle child process of %s %s, and is replaced", self._handler.name, child.fate)
