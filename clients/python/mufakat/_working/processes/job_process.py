"""The main function of a child, which runs one job after another."""

import asyncio
import faulthandler
import os
import pickle
import signal
import socket
import sys
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from contextvars import copy_context
from inspect import isawaitable, iscoroutinefunction
from itertools import count
from traceback import print_exc
from typing import Any

import psutil

from ..._runtime.system_threads import in_new_thread
from ..calling import call_async, call_plain
from ..current import CURRENT_JOB
from ..logs import flush_output
from .errors import failure_of
from .forwarding import forward_records
from .frames import Ended, Failure, Ready, Started
from .guard import STOP_SIGNALS
from .parent import ChildMessage, Parent
from .setup import Setup


def main(connection: socket.socket) -> None:
    connection.setblocking(True)
    connection.set_inheritable(False)
    parent, process = Parent(connection), psutil.Process()
    _ignore_stop_signals()
    if sys.platform != "win32":
        os.setsid()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
        os.register_at_fork(after_in_child=lambda: _on_forked(parent))
    # The stack of a crash goes to stderr, if the process has one.
    with suppress(AttributeError, OSError, RuntimeError):
        faulthandler.enable()
    if not (frame := parent.receive()):
        return
    setup: Setup = pickle.loads(frame)
    # An import may have installed handlers.
    _ignore_stop_signals()
    forward_records(setup.levels, parent.send)
    parent.send(Ready())
    jobs_max, bytes_max = setup.limits.max_jobs, setup.limits.max_bytes
    with closing(_Loop()) as loop:
        for jobs in count(1):
            if not (frame := loop.beside(parent.receive)) or not parent.send(Started()):
                break
            end = copy_context().run(_run_job, setup, parent, frame, loop)
            # The child may be killed during its next job.
            flush_output()
            is_spent = jobs == jobs_max or (bytes_max is not None and process.memory_info().rss > bytes_max)
            parent.send(Ended(end, is_spent))


class _Loop:
    """The event loop of `async` jobs. The first of them creates it."""

    def __init__(self) -> None:
        self._runner: asyncio.Runner | None = None

    def beside(self, wait: Callable[[], bytes]) -> bytes:
        """Runs the loop between two jobs. A frozen task could otherwise lose its lock, and continue later."""
        return wait() if self._runner is None else self._run(in_new_thread(wait, "mufakat waits for a job"))

    def run_job(self, work: Coroutine[Any, Any, None]) -> None:
        async def error_of_job() -> BaseException | None:
            try:
                await work
            except BaseException as error:
                return error
            return None

        if (error := self._run(error_of_job())) is not None:
            raise error

    def _run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        self._runner = self._runner or asyncio.Runner()
        try:
            return self._runner.run(work, context=copy_context())
        except SystemExit, KeyboardInterrupt:
            # Another task has stopped the loop in the middle of a job, which must not continue later.
            print_exc()
            flush_output()
            os._exit(1)

    def close(self) -> None:
        if self._runner is not None:
            self._runner.close()


def _run_job(setup: Setup, parent: Parent, frame: bytes, loop: _Loop) -> dict[str, Any] | Failure:
    try:
        message = ChildMessage(parent, frame)
    except Exception as error:
        return failure_of(error)
    CURRENT_JOB.set((message, message))
    end: dict[str, Any] | Failure
    try:
        if iscoroutinefunction(setup.function):
            loop.run_job(call_async(setup.function, message, setup.hooks))
        elif isawaitable(result := call_plain(setup.function, message, setup.hooks)):
            loop.run_job(call_async(lambda _: result, message, ()))
        message.check_awaited()
        end = message.ack_fields()
    except BaseException as error:
        end = failure_of(error)
    message.close(end)
    return end


def _ignore_stop_signals() -> None:
    """The parent decides when a job stops. `SIG_IGN` would also apply to the subprocesses of the jobs."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
        if sys.platform != "win32":
            signal.siginterrupt(number, False)


def _on_forked(parent: Parent) -> None:
    parent.on_forked()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
