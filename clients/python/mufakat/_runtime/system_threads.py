"""Starts threads of the operating system, also if gevent has replaced the threads of `threading` with greenlets.

An event loop must not run in a greenlet. asyncio records the running loop per system thread, so all other greenlets
would seem to be async code, and a second loop could not start. A busy greenlet would also stop the renewals.

gevent's own objects belong to one thread's *hub*, which schedules its greenlets. `Hub` passes work to that thread.
"""

import asyncio
import socket
import sys
from _thread import RLock
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from importlib import import_module
from threading import Condition, Thread
from typing import Any

from .tasks import start_task


def has_greenlets() -> bool:
    """Returns True if gevent has patched `threading`. A server may do that after this module was imported."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def check_no_eventlet() -> None:
    """Raises `RuntimeError` if eventlet has patched `threading`, so that an event loop would run in a greenlet."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise RuntimeError("Mufakat does not support eventlet. Use gevent or threads instead.")


def has_green_sockets() -> bool:
    """Returns True if a socket may belong to the hub of one thread, or if its wait may block other greenlets."""
    if "greenlet" not in sys.modules:
        return False
    return socket.socket.__module__.startswith(("gevent", "eventlet")) or has_greenlets()


def original(module: str, name: str) -> Any:
    """Returns an attribute of a standard module, as it was before gevent replaced it."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(import_module(module), name) if monkey is None else monkey.get_original(module, name)


def start_thread(function: Callable[[], object], name: str) -> Callable[[], object]:
    """Runs the function in a new daemon thread. Returns a function that waits for the end of that thread."""
    if not has_greenlets():
        thread = Thread(target=function, name=name, daemon=True)
        thread.start()
        return thread.join
    running = original("_thread", "allocate_lock")()

    def run() -> None:
        try:
            function()
        finally:
            running.release()

    def join() -> None:
        with running:
            pass

    running.acquire()
    original("_thread", "start_new_thread")(run, ())
    return join


async def in_new_thread[Result](function: Callable[[], Result], name: str) -> Result:
    """Like `asyncio.to_thread`, whose thread pool rejects all work after the main thread has returned."""
    future: Future[Result] = shared_future()
    waiting = asyncio.wrap_future(future)
    start_thread(lambda: fulfil(future, function), name)
    return await waiting


def shared_future() -> Future[Any]:
    """Returns a future for two system threads. With gevent's lock, one would have to wait for the other's hub."""
    future = Future[Any]()
    future._condition = Condition(RLock())
    return future


def fulfil[Result](future: Future[Result], function: Callable[[], Result]) -> None:
    """Sets the future to the outcome of the function. Does nothing if the future was cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)


class Hub:
    """gevent's hub of the thread that creates this object."""

    def __init__(self) -> None:
        self._gevent = import_module("gevent")
        self._loop = self._gevent.get_hub().loop

    def spawn(self, function: Callable[..., object], *arguments: object) -> None:
        """Runs the function in a new greenlet of this hub. Any thread may call this method."""
        self._loop.run_callback_threadsafe(self._gevent.spawn, function, *arguments)

    def run[Result](self, work: Coroutine[Any, Any, Result], loop: asyncio.AbstractEventLoop) -> Future[Result]:
        """Like `asyncio.run_coroutine_threadsafe`, but the future completes in this hub, so greenlets can wait."""
        future = Future[Result]()
        task: asyncio.Task[Result]
        # An active watcher also keeps the hub from raising `LoopExit` while all its greenlets wait.
        watcher = self._loop.async_()

        def start() -> None:
            nonlocal task
            task = start_task(work)
            task.add_done_callback(lambda _: watcher.send())

        def finish() -> None:
            watcher.close()
            if task.cancelled():
                future.cancel()
            fulfil(future, task.result)

        def cancel(_: object) -> None:
            # RuntimeError means that the event loop is closed.
            with suppress(RuntimeError):
                if future.cancelled():
                    loop.call_soon_threadsafe(lambda: task.cancel())

        watcher.start(self._gevent.spawn, finish)
        future.add_done_callback(cancel)
        loop.call_soon_threadsafe(start)
        return future
