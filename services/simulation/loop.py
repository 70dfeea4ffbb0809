"""An asyncio event loop with virtual time, and with one callback queue for each simulated process.

    WorldLoop   the event loop. Time advances only when no work is left at the current moment.
    Process     one operating system process, with its callbacks, timers and clock. It can be frozen and killed.

A process runs its callbacks in rounds, like the iterations of a real loop. A little time passes between two rounds,
so data from other processes can arrive. A callback belongs to the process that created it (tracked with
`contextvars`). "True time" is the time of the simulation. The clock of a process can drift from it.

The loop is deterministic: the same calls in the same order give the same run. No order depends on a memory address
or a hash.
"""

import asyncio
import sys
import zlib
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextvars import Context, ContextVar, copy_context
from enum import Enum
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count
from random import Random
from typing import Any

from .clock import ComputerClock

#: Range of the random duration of one round of callbacks, in microseconds.
ROUND_US = (5, 60)
#: The current process. New tasks and callbacks inherit it through their context.
_process: ContextVar[Process | None] = ContextVar("process", default=None)
_serial = count()


class State(Enum):
    RUNS = "runs"
    FROZEN = "frozen"
    DEAD = "dead"


class WorldTask[Result](asyncio.Task[Result]):
    """A task with a deterministic hash, so that its order in a set does not depend on its memory address."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._number = next(_serial)
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number


class WorldFuture[Result](asyncio.Future[Result]):
    """A future with a deterministic hash, like `WorldTask`."""

    def __init__(self, *, loop: asyncio.AbstractEventLoop) -> None:
        self._number = next(_serial)
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._number


class Timer(asyncio.TimerHandle):
    """A delayed callback of a process."""

    __slots__ = ("creator", "has_fired", "process")

    def __init__(
        self, when: float, callback: Callable[..., Any], arguments: Any, process: Process, context: Context
    ) -> None:
        super().__init__(when, callback, arguments, process.loop, context)
        self.process = process
        #: The name of the coroutine that created this timer, such as "Joining.run". Empty outside a task.
        task = asyncio.current_task(process.loop)
        self.creator: str = getattr(task.get_coro(), "__qualname__", "") if task is not None else ""
        self.has_fired = False

    def is_awaited(self) -> bool:
        return not self.has_fired and not self.cancelled()

    def postpone(self, seconds: float) -> None:
        self._when += seconds  # type: ignore[attr-defined]  # private attribute of `TimerHandle`


class Process:
    """A simulated operating system process. Create it with `WorldLoop.new_process`."""

    def __init__(self, loop: WorldLoop, name: str, clock: ComputerClock) -> None:
        self.loop = loop
        self.name = name
        self.clock = clock
        self.state = State.RUNS
        self.context = copy_context()
        self.context.run(_process.set, self)
        self._ready: deque[asyncio.Handle] = deque()
        self._is_scheduled = False
        #: The process is busy and starts no round before this true time.
        self.busy_until_us = 0
        #: Range of the duration of one round. A slow computer has longer rounds.
        self.round_us = ROUND_US
        #: Calls that became due while the process was frozen.
        self._held: list[Callable[[], object]] = []
        #: The unfinished tasks, in creation order.
        self.tasks: dict[asyncio.Task[Any], None] = {}
        #: Callbacks that run when the process is killed.
        self.on_death: list[Callable[[], None]] = []
        #: Keeps the objects of a killed process alive. Garbage collection would run their `finally` blocks.
        self._remains: list[Any] = []

    def time(self) -> float:
        """Returns the monotonic clock of the process, in seconds."""
        return self.clock.monotonic_us(self.loop.now_us) / 1_000_000

    def now_ms(self) -> int:
        """Returns the clock for Raft elections and leases. It omits idle time that the simulation skipped."""
        return (self.clock.boottime_us(self.loop.now_us) - self.loop.skipped_us) // 1000

    def call_soon(self, callback: Callable[..., Any], *arguments: Any) -> asyncio.Handle:
        """Schedules a callback for the next round of this process."""
        handle = asyncio.Handle(callback, arguments, self.loop, self.context)
        self.add(handle)
        return handle

    def start[Result](self, work: Coroutine[Any, Any, Result], name: str) -> asyncio.Task[Result]:
        return self.context.run(lambda: self.loop.create_task(work, name=name))

    def add(self, handle: asyncio.Handle) -> None:
        if self.state is State.DEAD:
            self._remains.append(handle)
            return
        self._ready.append(handle)
        if not self._is_scheduled:
            self._schedule()

    def when_running(self, call: Callable[[], object]) -> None:
        """Calls `call` now if the process runs, after `thaw` if it is frozen, and never if it is dead."""
        if self.state is State.RUNS:
            call()
        elif self.state is State.FROZEN:
            self._held.append(call)
        else:
            self._remains.append(call)

    def freeze(self) -> None:
        """Pauses the process until `thaw`, like SIGSTOP."""
        if self.state is State.RUNS:
            self.state = State.FROZEN

    def thaw(self) -> None:
        if self.state is State.FROZEN:
            self.state = State.RUNS
            held, self._held = self._held, []
            for call in held:
                call()
            self._schedule()

    def kill(self) -> None:
        """Ends the process immediately, like SIGKILL."""
        if self.state is State.DEAD:
            return
        self.state = State.DEAD
        self._remains.extend((tuple(self._ready), tuple(self._held), tuple(self.tasks)))
        self._ready.clear()
        self._held.clear()
        for call in self.on_death:
            call()

    def clock_changed(self) -> None:
        """Reschedules the timers of the process after its clock was adjusted."""
        self.loop.reschedule_timers(self)

    def _schedule(self) -> None:
        if not self._is_scheduled and self._ready and self.state is State.RUNS:
            self._is_scheduled = True
            loop = self.loop
            loop.at(self.busy_until_us if self.busy_until_us > loop.now_us else loop.now_us, self._round)

    def _round(self) -> None:
        loop, ready = self.loop, self._ready
        if self.state is not State.RUNS or self.busy_until_us > loop.now_us:
            self._is_scheduled = False
            self._schedule()
            return
        loop.note(f"{self.name} {len(ready)}")
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle.cancelled():
                continue
            loop.events += 1
            handle._run()
            if self.state is not State.RUNS:
                break
        loop.after_round(self)
        least_us, most_us = self.round_us
        end_us = loop.now_us + int(least_us + (most_us - least_us) * loop.random.random())
        if end_us > self.busy_until_us:
            self.busy_until_us = end_us
        self._is_scheduled = False
        if ready:
            self._schedule()


class WorldLoop(asyncio.AbstractEventLoop):
    """The event loop of a simulation. Sockets need the attribute `network`, and threads need `run_on_thread`."""

    def __init__(self, random: Random) -> None:
        self.random = random
        #: True time: microseconds since the start of the simulation.
        self.now_us = 0
        #: The part of `now_us` that was idle time and was skipped (`services.simulation.skipping`).
        self.skipped_us = 0
        #: The true time at which the current run of the loop reaches its time limit. None if it has no limit.
        self.until_us: int | None = None
        #: Number of callbacks that have run.
        self.events = 0
        #: Checksum of all events in their order. Two runs with the same digest are identical.
        self.digest = 0
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._scheduled = 0
        self._closed = False
        #: Unhandled errors, as (process name, context of asyncio's exception handler).
        self.unhandled: list[tuple[str, dict[str, Any]]] = []
        #: Provides connections and listeners (`transports.Sockets`).
        self.network: Any = None
        #: Given `(process, call, future)`, runs `call` on a simulated thread and puts its result into `future`.
        self.run_on_thread: Callable[[Process, Callable[[], Any], asyncio.Future[Any]], None] | None = None
        self.after_round: Callable[[Process], None] = lambda process: None
        #: Runs the code that belongs to no simulated computer, such as the test itself and its fault injection.
        self.environment = Process(self, "outside", ComputerClock())

    @property
    def process(self) -> Process:
        return _process.get() or self.environment

    # Events of the simulation

    def at(self, at_us: int, call: Callable[..., None], *arguments: Any) -> None:
        """Schedules a call at a true time. Calls with the same time run in the order in which they were scheduled."""
        self._scheduled += 1
        heappush(self._queue, (at_us, self._scheduled, call, arguments))

    def after(self, delay_us: int, call: Callable[..., None], *arguments: Any) -> None:
        self.at(self.now_us + delay_us, call, *arguments)

    def note(self, what: str) -> None:
        """Adds an event and the current time to `digest`."""
        self.digest = zlib.crc32(f"{self.now_us} {what}".encode(), self.digest)

    def new_process(self, name: str, clock: ComputerClock | None = None) -> Process:
        return Process(self, name, clock or ComputerClock())

    def run_for(self, duration_us: int) -> None:
        queue, until_us = self._queue, self.now_us + duration_us
        if queue and queue[0][0] > until_us and events._get_running_loop() is None:
            # Most steps of a test that polls have no event.
            self.now_us = self.until_us = until_us
        else:
            self.run_while(lambda: True, duration_us)

    def run_while(self, condition: Callable[[], bool], limit_us: int | None = None) -> bool:
        """Runs one event after another while `condition()` is true. Returns False if `limit_us` passes first."""
        if events._get_running_loop() is not None:
            raise RuntimeError(
                "only the test itself can advance time: make the test a plain function, and use await in a coroutine"
            )
        self.until_us = until_us = None if limit_us is None else self.now_us + limit_us
        queue = self._queue
        events._set_running_loop(self)
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(firstiter=None, finalizer=self._finalize)
        try:
            while condition():
                if not queue or (until_us is not None and queue[0][0] > until_us):
                    if until_us is None:
                        raise RuntimeError("deadlock: a task is still waiting, but no events are scheduled")
                    self.now_us = until_us
                    return False
                at_us, _, call, arguments = heappop(queue)
                if at_us > self.now_us:
                    self.now_us = at_us
                call(*arguments)
            return True
        finally:
            sys.set_asyncgen_hooks(*hooks)
            events._set_running_loop(None)

    def pending(self) -> Iterator[tuple[int, Timer | Callable[..., None]]]:
        """Yields (true time, event) for each pending event. An event is a `Timer`, or a call scheduled with `at`."""
        for at_us, _, call, arguments in self._queue:
            if call != self._on_due:
                yield at_us, call
            elif arguments[0].is_awaited():
                yield at_us, arguments[0]

    def skip(self, by_us: int, is_postponed: Callable[[Timer], bool]) -> None:
        """Advances the time without running events. A timer is postponed by `by_us` if `is_postponed` returns True
        for it. The other timers keep their times, so they fire next if they are now overdue."""
        self.now_us += by_us
        self.skipped_us += by_us
        # Drop cancelled timers. Otherwise cancelled long timeouts would pile up and slow down every later skip.
        self._queue[:] = [event for event in self._queue if event[2] != self._on_due or event[3][0].is_awaited()]
        #: The timers to postpone. `reschedule_timers` can queue a timer twice, so collect them by id.
        late: dict[int, Timer] = {}
        for index, (at_us, number, call, arguments) in enumerate(self._queue):
            if call == self._on_due and is_postponed(arguments[0]):
                late[id(arguments[0])] = arguments[0]
                self._queue[index] = at_us + by_us, number, call, arguments
        for timer in late.values():
            timer.postpone(by_us / 1_000_000)
        heapify(self._queue)

    def reschedule_timers(self, process: Process) -> None:
        """Reschedules each timer of a process according to its current clock."""
        for _, _, call, arguments in tuple(self._queue):
            if call == self._on_due and arguments[0].process is process and not arguments[0].has_fired:
                self._set(arguments[0])

    def _set(self, timer: Timer) -> None:
        due_us = timer.process.clock.true_us_at(round(timer.when() * 1_000_000))
        # If the clock is stopped, schedule far in the future. The timer is rescheduled when the clock restarts.
        self.at(max(self.now_us, due_us) if due_us is not None else self.now_us + 10**13, self._on_due, timer)

    def _on_due(self, timer: Timer) -> None:
        if not timer.is_awaited():
            return
        due_us = timer.process.clock.true_us_at(round(timer.when() * 1_000_000))
        if due_us is None or due_us > self.now_us:
            # The clock was adjusted after this event was queued, and `reschedule_timers` has queued a new event.
            return
        timer.has_fired = True
        if timer.process.state is State.RUNS:
            timer.process.add(timer)
        else:
            timer.process.when_running(partial(timer.process.add, timer))

    def _process_of(self, context: Context) -> Process:
        return context.get(_process, None) or self.environment

    def _finalize(self, generator: Any) -> None:
        if not self._closed:
            self.create_task(generator.aclose())

    # asyncio.AbstractEventLoop

    def time(self) -> float:
        return self.process.time()

    def call_soon[*Arguments](
        self,
        callback: Callable[[*Arguments], object],
        *arguments: *Arguments,
        context: Context | None = None,
    ) -> asyncio.Handle:
        if context is None:
            context = copy_context()
        process = self._process_of(context)
        handle = asyncio.Handle(callback, arguments, self, context)
        if not self._closed:
            process.add(handle)
        return handle

    def call_soon_threadsafe[*Arguments](
        self,
        callback: Callable[[*Arguments], object],
        *arguments: *Arguments,
        context: Context | None = None,
    ) -> asyncio.Handle:
        if self._closed:
            raise RuntimeError("Event loop is closed")
        return self.call_soon(callback, *arguments, context=context)

    def call_later[*Arguments](
        self,
        delay: float,
        callback: Callable[[*Arguments], object],
        *arguments: *Arguments,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *arguments, context=context)

    def call_at[*Arguments](
        self,
        when: float,
        callback: Callable[[*Arguments], object],
        *arguments: *Arguments,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        if context is None:
            context = copy_context()
        timer = Timer(when, callback, arguments, self._process_of(context), context)
        if not self._closed:
            self._set(timer)
        return timer

    def _timer_handle_cancelled(self, timer: asyncio.TimerHandle) -> None:
        """Called by asyncio for each cancelled timer. The timer stays queued until it is due or `skip` drops it."""

    def create_future(self) -> asyncio.Future[Any]:
        return WorldFuture(loop=self)

    def create_task[Result](
        self,
        work: Generator[Any, None, Result] | Coroutine[Any, Any, Result],
        *,
        name: str | None = None,
        context: Context | None = None,
        eager_start: bool | None = None,
    ) -> asyncio.Task[Result]:
        process = self.process if context is None else self._process_of(context)
        options = {} if context is None else {"context": context}
        # Always set a name. Python's default names contain a global counter, which would make runs differ.
        name = name or getattr(work, "__qualname__", "a task")
        task: asyncio.Task[Result] = WorldTask(work, loop=self, name=name, eager_start=bool(eager_start), **options)
        task._log_destroy_pending = False  # type: ignore[attr-defined]  # killed processes leave pending tasks
        process.tasks[task] = None
        task.add_done_callback(process.tasks.pop)
        return task

    def run_in_executor[*Arguments, Result](
        self, executor: Any, call: Callable[[*Arguments], Result], *arguments: *Arguments
    ) -> asyncio.Future[Result]:
        # `executor` is ignored; a simulated thread runs the call.
        assert self.run_on_thread is not None
        future = self.create_future()
        self.run_on_thread(self.process, partial(call, *arguments), future)
        return future

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        return await self.network.addresses_of(self.process, host, port)

    async def sock_connect(self, sock: Any, address: Any) -> None:
        await self.network.connect_for(sock, self.process, address)

    async def create_connection(
        self, protocol_factory: Any, host: Any = None, port: Any = None, *, sock: Any = None, **options: Any
    ) -> Any:
        assert not options.get("ssl"), "the simulation does not support TLS"
        return await self.network.create_connection(self.process, protocol_factory, host, port, sock)

    async def create_server(self, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any) -> Any:
        return self.network.create_server(self.process, protocol_factory, host, port)

    def is_running(self) -> bool:
        return events._get_running_loop() is self

    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        self._closed = True
        self._queue.clear()

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def get_exception_handler(self) -> None:
        return None

    def set_exception_handler(self, handler: Any) -> None:
        pass

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        self.call_exception_handler(context)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self._closed:
            self.unhandled.append((self.process.name, context))
