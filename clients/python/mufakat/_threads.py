"""A thread pool for blocking worker functions, and the event loop thread of `mufakat.sync`.

All threads are daemon threads, so they never delay the exit of the process. `ThreadPoolExecutor` is not used
because Python always joins its threads at exit. Under gevent, the event loop has a system thread, and the worker
functions run in greenlets of the caller's thread.
"""

from __future__ import annotations

import asyncio
import gc
import os
import queue
import sys
from _queue import Empty, SimpleQueue
from _thread import RLock
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future, wait
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from heapq import heappop, heappush
from math import inf
from threading import Thread
from time import monotonic
from typing import Any, TypeVar
from weakref import WeakSet

from ._system_threads import Hub, check_no_eventlet, fulfil, has_greenlets, original, shared_future, start_thread
from .errors import Unavailable

Result = TypeVar("Result")

#: Under gevent: the hub of the thread that called the sync client.
_HUB: ContextVar[Hub | None] = ContextVar("mufakat_hub", default=None)

OWN_THREAD_ERROR = (
    "A blocking call in the sync client's own thread would deadlock. Write the worker without `async`, so that it "
    "runs in a separate thread, or create the client with `mufakat.connect`."
)

#: Waiting threads wake up at this interval, because Ctrl-C does not interrupt a wait on Windows before Python 3.14.
WAKEUP_SECONDS = 0.1 if sys.platform == "win32" and sys.version_info < (3, 14) else None


#: A thread of a pool ends after this time without work.
IDLE_SECONDS = 10.0
#: The number of ended threads whose thread-local objects may wait for the garbage collector; see `_Leftovers`.
UNCOLLECTED_THREADS_MAX = 16

_Work = tuple[Future[Any], Callable[[], Any]]


class Threads:
    """A pool of up to `count_max` daemon threads. A new thread starts when work arrives and all others are busy.

    A function may keep a database connection in a thread-local variable. So threads are reused, and serve only one
    pool. An idle thread ends, except in a pool of one thread. Its function may rely on always having the same
    thread, as a global `sqlite3` connection does.
    """

    def __init__(self, count_max: int, name: str) -> None:
        self._count_max = count_max
        self._name = name
        #: Guards the following fields.
        self._lock = RLock()
        self._count = 0
        #: A heap with the numbers of ended threads. Reusing them keeps the set of thread names small.
        self._free_numbers: list[int] = []
        #: The inboxes of the idle threads. The last one gets the next work, so that the spare threads can end.
        self._idle: dict[SimpleQueue[_Work | None], None] = {}
        #: Work that arrived while `count_max` threads were busy.
        self._backlog: deque[_Work] = deque()
        self._is_closed = False

    def submit(self, function: Callable[[], Result]) -> Future[Result]:
        future: Future[Result] = shared_future()
        if (hub := _HUB.get()) is not None:
            # The function may use the program's sockets, which work only in the thread of their hub.
            hub.spawn(fulfil, future, function)
            return future
        with self._lock:
            if self._idle:
                self._idle.popitem()[0].put((future, function))
            elif self._count < self._count_max:
                self._start_thread((future, function))
            else:
                self._backlog.append((future, function))
        return future

    def close(self) -> None:
        """Makes the threads exit after they have finished the submitted work."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.popitem()[0].put(None)

    def _start_thread(self, work: _Work) -> None:
        inbox: SimpleQueue[_Work | None] = SimpleQueue()
        inbox.put(work)
        number = self._free_numbers[0] if self._free_numbers else self._count + 1
        # Count the thread afterwards, because the system may refuse to start it.
        Thread(target=self._thread_main, args=(inbox, number), name=f"{self._name} {number}", daemon=True).start()
        self._count += 1
        if self._free_numbers:
            heappop(self._free_numbers)

    def _thread_main(self, inbox: SimpleQueue[_Work | None], number: int) -> None:
        _leftovers.maybe_collect()
        while (work := self._next_work(inbox, number)) is not None:
            fulfil(*work)
            # Drop the reference, so that the finished work can be garbage-collected while this thread is idle.
            del work
            with self._lock:
                if self._backlog:
                    inbox.put(self._backlog.popleft())
                elif self._is_closed:
                    return
                else:
                    self._idle[inbox] = None

    def _next_work(self, inbox: SimpleQueue[_Work | None], number: int) -> _Work | None:
        """Returns None if the thread must end."""
        with suppress(Empty):
            return inbox.get(timeout=IDLE_SECONDS if self._count_max > 1 else None)
        with self._lock:
            if inbox not in self._idle:
                # `submit` or `close` has chosen this thread just after the timeout.
                return inbox.get()
            del self._idle[inbox]
            self._count -= 1
            heappush(self._free_numbers, number)
        _leftovers.threads += 1
        return None


class _Leftovers:
    """Frees the thread-local objects of ended threads, before new threads create further ones.

    An object in a reference cycle, such as a database connection of Django, needs a full garbage collection. In a
    large program, hundreds of connections could stay open until Python starts one.
    """

    def __init__(self) -> None:
        #: The number of threads that have ended since the last collection. An estimate is enough, so it has no lock.
        self.threads = 0
        self._collected_s = -inf

    def maybe_collect(self) -> bool:
        # A collection pauses the whole program, so it must be rare.
        is_due = self.threads >= UNCOLLECTED_THREADS_MAX and monotonic() - self._collected_s >= IDLE_SECONDS
        if not is_due or not gc.isenabled():
            return False
        self.threads, self._collected_s = 0, monotonic()
        gc.collect()
        return True


_leftovers = _Leftovers()


class _LoopThread:
    """An event loop in a thread of its own."""

    def __init__(self) -> None:
        check_no_eventlet()
        self._selector = original("selectors", "DefaultSelector")()
        self.loop = asyncio.SelectorEventLoop(self._selector)
        self.loop.set_exception_handler(_log_loop_error)
        self._is_stopped = False
        self._join = start_thread(self._thread_main, "mufakat")

    def call_soon(self, function: Callable[..., object], *arguments: object) -> None:
        # RuntimeError means that the event loop is closed, which has cancelled all coroutines.
        with suppress(RuntimeError):
            self.loop.call_soon_threadsafe(function, *arguments)

    def stop(self) -> None:
        """Cancels all coroutines, and waits for the end of the thread."""
        self._is_stopped = True
        self.call_soon(self.loop.stop)
        self._join()

    def disown(self) -> None:
        """In a forked child, redirects the loop's descriptors to /dev/null, because the parent still uses them.

        Otherwise, closing a transport in the child would also remove it from the parent's selector.
        """
        descriptors = {key.fd for key in self._selector.get_map().values()}
        # A child does not inherit a kqueue. Since Python 3.12.1, its object is then closed and has no descriptor.
        with suppress(ValueError):
            descriptors.add(self._selector.fileno())
        nothing = os.open(os.devnull, os.O_RDWR)
        for each in descriptors - {nothing}:
            os.dup2(nothing, each, inheritable=False)
        # In an older Python, the kqueue's object will close its former number, so that number must stay in use.
        if nothing not in descriptors:
            os.close(nothing)
        self.loop.set_exception_handler(lambda *_: None)

    def _thread_main(self) -> None:
        while not self._is_stopped:
            # `sys.exit()` in a task stops the loop. Restart it, so that the task's caller gets the exception.
            with suppress(SystemExit, KeyboardInterrupt):
                self.loop.run_forever()
        if tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.run_until_complete(asyncio.wait(tasks))
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        self.loop.close()


class Portal:
    """Runs coroutines for synchronous callers in an event loop thread. A forked child starts its own thread."""

    def __init__(self) -> None:
        self._prepare()
        _portals.add(self)

    def _prepare(self) -> None:
        #: The first call starts the thread.
        self._thread: _LoopThread | None = None
        self.is_stopped: bool = False
        #: Guards `_thread` and `is_stopped`. Reentrant, because a finalizer may start a coroutine while it is held.
        self._lock = RLock()

    def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs the coroutine and returns its result. An interruption such as Ctrl-C cancels the coroutine.

        Raises:
            Unavailable: the portal was stopped.
            RuntimeError: the caller is the event loop thread, which would deadlock.
        """
        if self.is_own_thread():
            work.close()
            raise RuntimeError(OWN_THREAD_ERROR)
        return self._wait(self.begin(work))

    def run_with(
        self,
        work: Callable[[Callable[[], Coroutine[Any, Any, Result]]], Coroutine[Any, Any, Result]],
        function: Callable[[], Result],
    ) -> Result:
        """Like `run`, but the coroutine can have the blocking `function` run in the caller's thread. To allow that,
        `work` receives an async wrapper of `function`. If `function` fails, so does the wrapper."""
        if self.is_own_thread():
            raise RuntimeError(OWN_THREAD_ERROR)
        # gevent's class works only between greenlets, and Python's class would block all of them.
        asked: SimpleQueue[asyncio.Future[Result] | None] = (queue.SimpleQueue if has_greenlets() else SimpleQueue)()
        ask = partial(Hub().spawn, asked.put) if has_greenlets() else asked.put

        async def call() -> Result:
            answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            ask(answer)
            return await answer

        future = self.begin(work(call))
        future.add_done_callback(lambda _: asked.put(None))
        answer = None
        try:
            while (answer := _next(asked)) is not None:
                self._call_soon(_settle, answer, function())
                answer = None
        except BaseException as error:
            if answer is not None and isinstance(error, Exception):
                self._call_soon(_fail, answer)
            else:
                future.cancel()
            raise
        return self._wait(future)

    def begin(self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
        """Starts the coroutine without waiting for it. Raises `Unavailable` if the portal was stopped."""
        hub = Hub() if has_greenlets() and not self.is_own_thread() else None
        before = _HUB.set(hub)
        try:
            with self._lock:
                return (asyncio.run_coroutine_threadsafe if hub is None else hub.run)(work, self._loop_for(work))
        finally:
            _HUB.reset(before)

    def _loop_for(self, work: Coroutine[Any, Any, Any]) -> asyncio.AbstractEventLoop:
        try:
            if self.is_stopped:
                raise Unavailable("The client was closed.")
            self._thread = self._thread or _LoopThread()
        except BaseException:
            work.close()
            raise
        return self._thread.loop

    def _call_soon(self, function: Callable[..., object], *arguments: object) -> None:
        if self._thread is not None:
            self._thread.call_soon(function, *arguments)

    def is_own_thread(self) -> bool:
        return self._thread is not None and asyncio._get_running_loop() is self._thread.loop

    def each(self, items: AsyncGenerator[Result, None]) -> Iterator[Result]:
        """Iterates over an async generator from synchronous code."""

        async def next_item() -> Result:
            return await anext(items)

        async def close() -> None:
            await items.aclose()

        try:
            while True:
                yield self.run(next_item())
        finally:
            # Do not wait: the garbage collector may run this in any thread, including the event loop thread.
            with suppress(Unavailable):
                self.begin(close())

    def stop(self) -> None:
        """Cancels all running coroutines and rejects new ones."""
        with self._lock:
            self.is_stopped = True
        if self._thread is not None:
            self._thread.stop()

    def on_forked(self) -> None:
        if self.is_stopped:
            return
        if self._thread is not None:
            self._thread.disown()
        self._prepare()

    def _wait(self, future: Future[Result]) -> Result:
        try:
            while WAKEUP_SECONDS is not None and not future.done():
                wait((future,), WAKEUP_SECONDS)
            return future.result()
        except CancelledError:
            raise Unavailable("The client was closed.") from None
        except BaseException:
            future.cancel()
            raise


_portals: WeakSet[Portal] = WeakSet()


def _on_forked() -> None:
    for portal in tuple(_portals):
        portal.on_forked()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)


def _log_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Logs event loop errors, except during interpreter shutdown, when unclosed resources are harmless."""
    if not sys.is_finalizing():
        loop.default_exception_handler(context)


def _next(items: SimpleQueue[Result]) -> Result:
    """Like `items.get()`, but Ctrl-C can interrupt it on every platform."""
    while True:
        with suppress(Empty):
            return items.get(timeout=WAKEUP_SECONDS)


def _settle(answer: asyncio.Future[Result], result: Result) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail(answer: asyncio.Future[Any]) -> None:
    if not answer.done():
        answer.set_exception(RuntimeError("The function has failed in its caller's thread."))
