"""Patches the standard library's clocks, thread pools and `random` for code that runs in a simulation.

Code outside the simulated event loop still gets the real clocks and threads. The functions of `time` are replaced
in place. The methods of `datetime` cannot be replaced, because it is a C type. So `clocks_of` yields a substitute
class, which a test must patch into each module that uses `datetime`.
"""

import random
import time
from asyncio import events
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, tzinfo
from typing import Any

from mufakat._caching.renewing import Renewal
from mufakat._runtime.threads import LoopPortal, Threads
from mufakat._working.loop_watch import LoopWatch
from mufakat._working.run import Run

from .world import World


@contextmanager
def replaced(where: Any, **by: object) -> Iterator[None]:
    """Temporarily replaces attributes of `where`."""
    before = {name: getattr(where, name) for name in by}
    for name, value in by.items():
        setattr(where, name, value)
    try:
        yield
    finally:
        for name, value in before.items():
            setattr(where, name, value)


@contextmanager
def clocks_of(world: World, now_s: float) -> Iterator[type[datetime]]:
    """Makes the functions of `time` return virtual time inside the simulation, starting at the Unix time `now_s`.

    Yields:
        A substitute for `datetime` whose `now` returns the virtual time.
    """
    loop, begun_us = world.loop, world.loop.now_us

    def wall_s() -> float:
        return now_s + (loop.now_us - begun_us) / 1_000_000

    steady = ("CLOCK_MONOTONIC", "CLOCK_MONOTONIC_RAW", "CLOCK_BOOTTIME")
    clocks = {getattr(time, name): loop.time for name in steady if hasattr(time, name)}
    clocks[time.CLOCK_REALTIME] = wall_s
    clock_gettime = time.clock_gettime
    patched: dict[str, Callable[..., object]] = {
        "time": wall_s,
        "time_ns": lambda: round(wall_s() * 1_000_000) * 1_000,
        "monotonic": loop.time,
        "monotonic_ns": lambda: round(loop.time() * 1_000_000) * 1_000,
        "clock_gettime": lambda clock: clocks[clock]() if clock in clocks else clock_gettime(clock),
        "sleep": lambda seconds: world.threads.pause(seconds) and None,
    }
    with replaced(time, **{name: _switch_by_loop(loop, each, getattr(time, name)) for name, each in patched.items()}):
        yield _datetime_of(wall_s)


@contextmanager
def threads_of(world: World) -> Iterator[None]:
    """Makes thread pools use simulated threads. Otherwise virtual time would not wait for a thread's work."""

    def submit_there(_: object, call: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        future: Future[Any] = Future()

        def run() -> None:
            if not future.set_running_or_notify_cancel():
                return
            try:
                future.set_result(call(*arguments, **named))
            except BaseException as error:
                future.set_exception(error)

        world.threads.start(world.loop.process, "pool", run)
        return future

    def wait_there(_: object, work: Coroutine[Any, Any, Any]) -> Any:
        ended, task = world.threads.of(world.loop.process).event(), world.loop.create_task(work)
        task.add_done_callback(lambda _: ended.set())
        ended.wait()
        return task.result()

    with ExitStack() as pools:
        is_own_thread = _switch_by_loop(world.loop, lambda _: not world.threads.is_current, LoopPortal.is_own_thread)
        wait = _switch_by_loop(world.loop, wait_there, LoopPortal.wait)
        pools.enter_context(replaced(LoopPortal, is_own_thread=is_own_thread, wait=wait))
        for pool in (ThreadPoolExecutor, Threads):
            pools.enter_context(replaced(pool, submit=_switch_by_loop(world.loop, submit_there, pool.submit)))
        start_thread = _switch_by_loop(world.loop, lambda _: None, LoopWatch.start_thread)
        pools.enter_context(replaced(LoopWatch, start_thread=start_thread))
        can_start = _switch_by_loop(world.loop, lambda _: False, Run.can_start_processes)
        pools.enter_context(replaced(Run, can_start_processes=can_start))
        pools.enter_context(replaced(Renewal, watch=_switch_by_loop(world.loop, lambda _: None, Renewal.watch)))
        yield


@contextmanager
def seeded_random(seed: int) -> Iterator[None]:
    """Seeds the global `random` generator, and restores its state on exit."""
    before = random.getstate()
    random.seed(seed)
    try:
        yield
    finally:
        random.setstate(before)


def _switch_by_loop(loop: object, there: Callable[..., Any], elsewhere: Callable[..., Any]) -> Callable[..., Any]:
    def dispatch(*arguments: Any, **named: Any) -> Any:
        return (there if events._get_running_loop() is loop else elsewhere)(*arguments, **named)

    return dispatch


class _AnyDatetime(type):
    def __instancecheck__(cls, value: object) -> bool:
        return isinstance(value, datetime)


def _datetime_of(wall_s: Callable[[], float]) -> type[datetime]:
    class Datetime(datetime, metaclass=_AnyDatetime):
        """Creates plain `datetime` objects, because encoders and databases may not accept a subclass."""

        def __new__(cls, *arguments: Any, **named: Any) -> Any:
            return datetime(*arguments, **named)

        @classmethod
        def now(cls, tz: tzinfo | None = None) -> Any:
            return datetime.fromtimestamp(wall_s(), tz)

        @classmethod
        def today(cls) -> Any:
            return cls.now()

        @classmethod
        def utcnow(cls) -> Any:
            return cls.now(UTC).replace(tzinfo=None)

    return Datetime
