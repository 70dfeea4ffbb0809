"""The parent's view of one child: its process, its socket and its current job."""

import asyncio
import multiprocessing
import pickle
import socket
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Any

import psutil

from ..._runtime.tasks import Background
from ...messages import Message
from . import CHILD_NAME, forwarding, job_process
from .errors import end_of
from .frames import LENGTH, Answered, Asked, Ended, Failure, Logged, Progressed, Ready, Started, framed
from .guard import kill_tree, stop_signals_blocked

#: Interval at which the parent checks whether a process has ended.
POLL_SECONDS = 0.005
#: An idle child gets this time to exit, for example to export its traces.
EXIT_SECONDS = 2.0
#: Interval at which the parent checks that a busy child lives. Another process may keep its socket open.
WATCH_SECONDS = 0.5


class NotStarted(ChildProcessError):
    """The child has died before it read its job."""


class Child(asyncio.Protocol):
    """The constructor starts the process."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._socket, theirs = socket.socketpair()
        self._process = multiprocessing.get_context("spawn").Process(
            target=job_process.main, args=(theirs,), name=CHILD_NAME, daemon=False
        )
        try:
            with theirs, stop_signals_blocked():
                self._process.start()
            #: Unlike a process id, this object cannot name a later process.
            self.handle = psutil.Process(self._process.pid)
        except BaseException:
            self._socket.close()
            raise
        self._code: int | None = None
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        #: Set when the child is ready, and when its job has ended. The end of the socket sets it too.
        self._changed = asyncio.Event()
        #: Set when the child must get no further job.
        self.spent = asyncio.Event()
        self._is_lost = self._is_unread = self._is_killed = False
        #: True if the process has died while it ran no job, and nobody had asked it to exit.
        self.has_died_idle = False
        #: The running job, with the context variables of its middleware.
        self._job: tuple[Message[Any], Context] | None = None
        self._end: dict[str, Any] | Failure | None = None

    async def prepare(self, setup: bytes) -> None:
        """Waits until the child can take a job. Raises `ChildProcessError` if it dies before."""
        self._transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, sock=self._socket)
        self._transport.write(setup)
        await self._wait_changed()
        if self._is_lost:
            # Python may close the socket before it has printed its error.
            await self.end()
            raise ChildProcessError(f"it {self.fate} during its start")

    async def run(self, message: Message[Any], frame: bytes) -> dict[str, Any] | Failure:
        """Returns the fields of the ack, or the failure. A cancellation kills the child, and waits for its end."""
        assert self._transport is not None, "the child is prepared"
        self._job, self._is_unread = (message, copy_context()), True
        self._changed.clear()
        self._transport.write(frame)
        try:
            await self._wait_changed()
        except asyncio.CancelledError:
            if self._end is None:
                await self._kill_and_wait()
                raise
        finally:
            self._job = None
        if self._end is None:
            await self._kill_and_wait()
            kind = NotStarted if self._is_unread else ChildProcessError
            raise kind(f"The process of the job {self.fate}.")
        end, self._end = self._end, None
        return end

    async def _wait_changed(self) -> None:
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check(was_running: bool) -> None:
            nonlocal timer
            # The last frames of a dead child get one more interval to arrive.
            if was_running:
                timer = loop.call_later(WATCH_SECONDS, check, self._is_running())
            elif self._transport is not None:
                self._transport.abort()

        timer = loop.call_later(WATCH_SECONDS, check, True)
        try:
            await self._changed.wait()
        finally:
            timer.cancel()

    async def end(self) -> None:
        """Lets an idle child exit, so that its `atexit` functions run. Then kills what remains of it."""
        self.spent.set()
        try:
            if self._transport is not None and not self._is_lost:
                self._transport.write_eof()
            with suppress(TimeoutError):
                async with asyncio.timeout(EXIT_SECONDS if self._changed.is_set() else 0):
                    # asyncio has no portable way to await a process of `multiprocessing`.
                    while self._is_running():  # noqa: ASYNC110
                        await asyncio.sleep(POLL_SECONDS)
        finally:
            await self._kill_and_wait()
            (self._transport or self._socket).close()
            if self._code is not None:
                self._process.close()

    async def _kill_and_wait(self) -> None:
        """A cancellation does not end the wait, because the place of a job is free only when its process is dead."""
        self.spent.set()
        if not self._is_killed:
            self._is_killed = True
            kill_tree(self.handle)
        while self._is_running():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(POLL_SECONDS)

    @property
    def fate(self) -> str:
        return end_of(self._code)

    def _is_running(self) -> bool:
        if self._code is None:
            self._code = self._process.exitcode
        # The exit code stays unknown if another part of the program has reaped the process.
        return self._code is None and self.handle.is_running()

    # The socket

    def connection_lost(self, error: Exception | None) -> None:
        self._is_lost = True
        self.has_died_idle = not self.spent.is_set() and (self._job is None or self._is_unread)
        self._changed.set()
        self.spent.set()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= LENGTH.size:
            end = LENGTH.size + LENGTH.unpack_from(self._buffer)[0]
            if len(self._buffer) < end:
                return
            frame = pickle.loads(self._buffer[LENGTH.size : end])
            del self._buffer[:end]
            self._on_frame(frame)

    def _on_frame(self, frame: object) -> None:
        match frame, self._job:
            case Ended(end, is_spent), _:
                self._end = end
                self._changed.set()
                if is_spent:
                    self.spent.set()
            case Started(), _:
                self._is_unread = False
            case Ready(), _:
                self._changed.set()
            case Logged() as logged, None:
                forwarding.emit(logged)
            case Logged() as logged, (_, context):
                context.run(forwarding.emit, logged)
            case Progressed(progress), (message, _):
                message._report(progress)
            case Asked() as asked, (message, context):
                context.run(self._background.start, self._answer(message, asked), "mufakat serves a child process")

    async def _answer(self, message: Message[Any], asked: Asked) -> None:
        assert self._transport is not None, "the child is prepared"
        value, failure = None, None
        try:
            value = await getattr(message, asked.method)(*asked.arguments)
        except Exception as error:
            failure = error
        if not self.spent.is_set():
            self._transport.write(framed(Answered(value, failure, message.has_ended, message.lost)))
