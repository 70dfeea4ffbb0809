"""A thread pool for blocking worker functions, and the event loop thread of `mufakat.sync`.

All threads are daemon threads, so they never delay the exit of the process. `ThreadPoolExecutor` is not used
because Python always joins its threads at exit. Under gevent, the event loop has a system thread, and the worker
functions run in greenlets of the caller's thread.
"""

import asyncio
import gc
import logging
import os
import queue
import sys
from _queue import Empty, SimpleQueue
from _thread import RLock
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from heapq import heappop, heappush
from math import inf
from threading import Thread
from time import monotonic
from typing import Any
from weakref import WeakSet

from ..errors import OutcomeUnknown, Unavailable
from .system_threads import Hub, check_no_eventlet, has_greenlets, original, start_thread
from .tasks import on_loop_stopped

#: Under gevent: the hub of the thread that called the sync client.
_HUB: ContextVar[Hub | None] = ContextVar("mufakat_hub", default=None)

OWN_THREAD_ERROR = (
    "A blocking call in the sync client's own thread would deadlock. Write the worker without `async`, so that it "
    "runs in a separate thread, or create the client with `mufakat.connect`."
)


#: A thread that waits for the event loop of its job checks at this interval whether that loop was closed.
CLOSED_CHECK_SECONDS = 1.0
#: A thread of a pool ends after this time without work.
IDLE_SECONDS = 10.0
#: The number of ended threads whose thread-local objects may wait for the garbage collector; see `_Leftovers`.
UNCOLLECTED_THREADS_MAX = 16

logger: logging.Logger = logging.getLogger("mufakat")


class Call[Result]:
    """One call of a function in a thread. One task at a time may wait for it."""

    __slots__ = ("_error", "_has_ended", "_pending", "_result", "_waiter")

    _result: Result

    def __init__(self, function: Callable[[], Result]) -> None:
        #: `run` and `withdraw` both try to pop the function, which is atomic.
        self._pending = [function]
        self._error: BaseException | None = None
        self._has_ended = False
        self._waiter: asyncio.Future[None] | None = None

    async def wait(self, seconds: float | None = None) -> bool:
        """Returns True when the function has ended, or False after `seconds`. A cancellation ends only the wait."""
        if not self._has_ended:
            loop = asyncio.get_running_loop()
            self._waiter = waiter = loop.create_future()
            timer = None if seconds is None else loop.call_later(seconds, _settle, waiter, None)
            try:
                await waiter
            finally:
                if timer is not None:
                    timer.cancel()
        return self._has_ended

    def result(self) -> Result:
        """Returns the result of the ended function, or raises its error. Call it only once."""
        assert self._has_ended, "`wait` has returned True"
        if self._error is None:
            # The thread may still have this object, and must not delay the release of the result.
            result = self._result
            del self._result
            return result
        try:
            raise self._error
        finally:
            # The traceback references this object, and a cycle would keep the function's variables alive.
            self._error = None

    def withdraw(self) -> bool:
        """Returns True if the function has not started. It then never runs."""
        return self._take() is not None

    def _take(self) -> Callable[[], Result] | None:
        try:
            return self._pending.pop()
        except IndexError:
            return None

    def run(self, on_ended: Callable[[Call[Any]], None]) -> None:
        """Runs in the thread."""
        if (function := self._take()) is None:
            return
        try:
            self._result = function()
        except BaseException as error:
            self._error = error
        on_ended(self)

    def finish(self) -> None:
        """Runs in the event loop, after `run`."""
        self._has_ended = True
        if self._waiter is not None:
            _settle(self._waiter, None)


class Threads:
    """A pool of up to `count_max` daemon threads, for one event loop.

    A switch between threads costs more than a short job. So the threads share one backlog, and only one of them is
    woken at a time. A thread that takes work, and leaves more behind, first wakes the next thread. Work therefore
    waits for a slow function only if all `count_max` threads are busy.

    A function may keep a database connection in a thread-local variable. So threads are reused, and serve only one
    pool. An idle thread ends, except in a pool of one thread. Its function may rely on always having the same
    thread, as a global `sqlite3` connection does.
    """

    def __init__(self, count_max: int, name: str) -> None:
        self._count_max = count_max
        self._name = name
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        #: The calls whose end the event loop has not seen yet.
        self._ended: deque[Call[Any]] = deque()
        #: True while the event loop has a wake-up for `_ended` before it.
        self._is_loop_woken = False
        #: Guards the following fields.
        self._lock = RLock()
        self._count = 0
        #: A heap with the numbers of ended threads. Reusing them keeps the set of thread names small.
        self._free_numbers: list[int] = []
        #: The inboxes of the idle threads. The last one is woken next, so that the spare threads can end.
        self._idle: dict[SimpleQueue[None], None] = {}
        self._backlog: deque[Callable[[], object]] = deque()
        #: The inbox of the thread that was woken or started, and has not looked at the backlog yet.
        self._woken: SimpleQueue[None] | None = None
        self._is_closed = False

    def call[Result](self, function: Callable[[], Result]) -> Call[Result]:
        """Runs the function in a thread. Raises `RuntimeError` if the system refuses to start that thread."""
        self._loop = self._loop or asyncio.get_running_loop()
        call = Call(function)
        self.submit(partial(call.run, self._on_ended))
        return call

    def submit(self, work: Callable[[], object]) -> None:
        """Runs `work`, which must not raise. A simulation replaces this method."""
        if (hub := _HUB.get()) is not None:
            # The function may use the program's sockets, which work only in the thread of their hub.
            hub.spawn(work)
            return
        with self._lock:
            if self._woken is None:
                self._wake_one()
            self._backlog.append(work)

    def close(self) -> None:
        """Makes the threads exit after they have finished the submitted work."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.popitem()[0].put(None)

    def _on_ended(self, call: Call[Any]) -> None:
        assert self._loop is not None, "`call` has set it"
        self._ended.append(call)
        # This needs no lock: `_finish_calls` resets the flag before it reads the calls.
        if not self._is_loop_woken:
            self._is_loop_woken = True
            # RuntimeError means that the event loop is closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._finish_calls)

    def _finish_calls(self) -> None:
        self._is_loop_woken = False
        while self._ended:
            self._ended.popleft().finish()

    def _wake_one(self) -> None:
        if self._idle:
            self._woken = self._idle.popitem()[0]
            self._woken.put(None)
        elif self._count < self._count_max:
            inbox: SimpleQueue[None] = SimpleQueue()
            number = self._free_numbers[0] if self._free_numbers else self._count + 1
            # Count the thread afterwards, because the system may refuse to start it.
            Thread(target=self._thread_main, args=(inbox, number), name=f"{self._name} {number}", daemon=True).start()
            self._woken = inbox
            self._count += 1
            if self._free_numbers:
                heappop(self._free_numbers)

    def _thread_main(self, inbox: SimpleQueue[None], number: int) -> None:
        _leftovers.maybe_collect()
        # A function that forks may also return in the child, which must not repeat the backlog of its parent.
        while self._process == os.getpid() and (work := self._next_work(inbox, number)) is not None:
            work()
            # Drop the reference, so that the finished work can be garbage-collected while this thread is idle.
            del work

    def _next_work(self, inbox: SimpleQueue[None], number: int) -> Callable[[], object] | None:
        """Returns None if the thread must end."""
        while True:
            with self._lock:
                if self._woken is inbox:
                    self._woken = None
                if self._backlog:
                    work = self._backlog.popleft()
                    if self._backlog and self._woken is None:
                        self._wake_next()
                    return work
                if self._is_closed:
                    return None
                self._idle[inbox] = None
            if not self._wait_woken(inbox, number):
                return None

    def _wake_next(self) -> None:
        try:
            self._wake_one()
        except RuntimeError as error:
            logger.warning("%s has %d threads, and further jobs wait for them: %s", self._name, self._count, error)

    def _wait_woken(self, inbox: SimpleQueue[None], number: int) -> bool:
        """Returns False if the idle time has passed. The thread has then left the pool."""
        try:
            inbox.get(timeout=IDLE_SECONDS if self._count_max > 1 else None)
        except Empty:
            with self._lock:
                if inbox in self._idle:
                    del self._idle[inbox]
                    self._count -= 1
                    heappush(self._free_numbers, number)
                    _leftovers.threads += 1
                    return False
            # This thread was woken just after the timeout.
            inbox.get()
        return True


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
        # A child does not inherit a kqueue. Its object is then closed and has no descriptor.
        with suppress(ValueError):
            descriptors.add(self._selector.fileno())
        nothing = os.open(os.devnull, os.O_RDWR)
        for each in descriptors:
            os.dup2(nothing, each, inheritable=False)
        os.close(nothing)
        self.loop.set_exception_handler(lambda *_: None)

    def _thread_main(self) -> None:
        while not self._is_stopped:
            # `sys.exit()` in a task stops the loop. Restart it, so that the task's caller gets the exception.
            try:
                self.loop.run_forever()
            except (SystemExit, KeyboardInterrupt) as error:
                on_loop_stopped(error)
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

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs the coroutine and returns its result. An interruption such as Ctrl-C cancels the coroutine.

        Raises:
            Unavailable: the portal was stopped.
            RuntimeError: the caller is the event loop thread, which would deadlock.
        """
        if self.is_own_thread():
            work.close()
            raise RuntimeError(OWN_THREAD_ERROR)
        return self._wait(self.begin(work))

    def run_with[Value, Result](
        self,
        work: Callable[[Callable[[], Coroutine[Any, Any, Value]]], Coroutine[Any, Any, Result]],
        function: Callable[[], Value],
    ) -> Result:
        """Like `run`, but the coroutine can have the blocking `function` run in the caller's thread. To allow that,
        `work` receives an async wrapper of `function`. If `function` fails, so does the wrapper."""
        if self.is_own_thread():
            raise RuntimeError(OWN_THREAD_ERROR)
        # gevent's class works only between greenlets, and Python's class would block all of them.
        asked: SimpleQueue[asyncio.Future[Value] | None] = (queue.SimpleQueue if has_greenlets() else SimpleQueue)()
        ask = partial(Hub().spawn, asked.put) if has_greenlets() else asked.put

        async def call() -> Value:
            answer: asyncio.Future[Value] = asyncio.get_running_loop().create_future()
            ask(answer)
            return await answer

        future = self.begin(work(call))
        future.add_done_callback(lambda _: asked.put(None))
        answer = None
        try:
            while (answer := asked.get()) is not None:
                self._call_soon(_settle, answer, function())
                answer = None
        except BaseException as error:
            if answer is not None and isinstance(error, Exception):
                self._call_soon(_fail, answer)
            else:
                future.cancel()
            raise
        return self._wait(future)

    def begin[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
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

    def each[Result](self, items: AsyncGenerator[Result]) -> Iterator[Result]:
        """Iterates over an async generator from synchronous code."""

        async def next_item() -> Result:
            return await anext(items)

        async def close() -> None:
            await items.aclose()

        try:
            while True:
                yield self.run(next_item())
        except StopAsyncIteration:
            return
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

    def _wait[Result](self, future: Future[Result]) -> Result:
        try:
            return future.result()
        except CancelledError:
            raise Unavailable("The client was closed.") from None
        except BaseException:
            future.cancel()
            raise


class LoopPortal:
    """Runs coroutines for the threads of jobs, in the event loop that creates this object."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._process = os.getpid()

    def is_own_thread(self) -> bool:
        return asyncio._get_running_loop() is self._loop

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Like `Portal.run`. A forked child has no such loop, so it gets `RuntimeError`."""
        if self._process != os.getpid():
            work.close()
            raise RuntimeError("A forked child cannot use the message of its parent's job.")
        if self.is_own_thread():
            work.close()
            raise RuntimeError("A blocking call in the worker's event loop would deadlock. Make it in a thread.")
        return self.wait(work)

    def wait[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """A simulation replaces this method and `is_own_thread`."""
        try:
            future = (Hub().run if has_greenlets() else asyncio.run_coroutine_threadsafe)(work, self._loop)
        except RuntimeError:
            work.close()
            raise Unavailable("The client was closed.") from None
        # A loop that closes drops the callbacks that have not run, so the future may never end.
        while not future.done() and not self._loop.is_closed():
            with suppress(TimeoutError, CancelledError):
                future.exception(CLOSED_CHECK_SECONDS)
        if not future.done() or future.cancelled():
            raise OutcomeUnknown("The worker's event loop has ended during the call.", reason="outcome_unknown")
        return future.result()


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


def _settle[Result](answer: asyncio.Future[Result], result: Result) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail(answer: asyncio.Future[Any]) -> None:
    if not answer.done():
        answer.set_exception(RuntimeError("The function has failed in its caller's thread."))
