"""Runs a benchmark: connects, loads the services, verifies the last writes, removes everything and reports.

The first signal ends the load. A second signal also ends the cleanup. The summary is printed in both cases.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from time import perf_counter

import click

from mufakat import MufakatError, Refused
from mufakat._client.base import ClientBase
from mufakat._runtime.signal_copies import SignalCopies

from ..connection import TIMEOUT_SECONDS, to_command_error
from ..errors import CommandFailed, NoCluster
from .generator import Load, OperationFailed, TaskClient
from .report import Report, Result
from .sender import Sender
from .workloads.cache import CacheWorkload
from .workloads.locks import LockWorkload
from .workloads.queues import QueueWorkload
from .workloads.workload import Plan, Workload

#: Further clients share these connections.
CONNECTIONS_MAX = 16
#: Time between two reports, and between two checks of the cache's room.
INTERVAL_SECONDS = 1.0
#: Pause after a failed operation.
BACKOFF_SECONDS = 0.1
#: Time limits for repeating the failed requests before and after the load.
PREPARE_SECONDS_MAX = 10.0
CLEANUP_SECONDS_MAX = 30.0

WORKLOADS: Mapping[str, Callable[[Plan, Sequence[Sender]], Workload]] = {
    "lock": LockWorkload,
    "queue": QueueWorkload,
    "cache": CacheWorkload,
}
#: Windows has no SIGHUP, and only Windows has SIGBREAK.
_SIGNALS = [each for each in signal.Signals if each.name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")]


async def run_benchmark(plan: Plan, client: ClientBase, *, is_json: bool) -> int:
    """Returns the exit code. Raises `CommandFailed` or `MufakatError` if the load cannot start."""
    senders = [Sender(client.new_calls()) for _ in range(min(plan.clients, CONNECTIONS_MAX))]
    try:
        benchmark = Benchmark(plan, senders, Report(plan, is_json=is_json))
        await benchmark.prepare()
        with _handling_signals(benchmark.on_signal):
            return await benchmark.run()
    finally:
        await asyncio.gather(*(each.calls.nodes.close() for each in senders))


class Benchmark:
    def __init__(self, plan: Plan, senders: Sequence[Sender], report: Report) -> None:
        self._plan = plan
        self._senders = senders
        self._report = report
        self._workloads = {name: WORKLOADS[name](plan, senders) for name in plan.services}
        self._loads = {name: _load_of(plan, each) for name, each in self._workloads.items()}
        #: The first error that has ended the load or the cleanup.
        self._problem: CommandFailed | None = None
        self._signal: int | None = None
        self._copies = SignalCopies()
        self._is_abandoned = asyncio.Event()

    async def prepare(self) -> None:
        """Opens the connections, so that the latencies do not include this. Writes nothing."""
        for workload in self._workloads.values():
            operation, field = workload.PROBE
            body = {field: f"{self._plan.prefix}probe"}
            try:
                await asyncio.gather(*(each.calls.ask(operation, body, changes=False) for each in self._senders))
            except Refused as error:
                if error.reason != "forbidden":
                    raise
                raise CommandFailed(f"{error.detail} If the token has prefixes, give one with --prefix.") from None
        for workload in self._workloads.values():
            await _repeat(partial(workload.check_room, is_running=False), PREPARE_SECONDS_MAX, "preparation")

    async def run(self) -> int:
        try:
            self._report.begin()
            await self._apply_load()
        finally:
            # The output may have failed, for example because its reader has closed the pipe.
            with suppress(OSError):
                self._report.close()
            await self._finish()
        if self._problem is None and self._signal is None:
            idle = [name for name, load in self._loads.items() if not load.total.successes]
            self._problem = CommandFailed(f"No operation of {', '.join(idle)} succeeded.") if idle else None
        results = {name: Result(it.total, it.skipped, self._workloads[name]) for name, it in self._loads.items()}
        code = self._exit_code()
        self._report.summary(results, problem=self._problem.message if self._problem else "", is_ok=not code)
        if self._problem is not None:
            self._problem.show()
        return code

    def on_signal(self, number: int) -> None:
        if self._copies.is_copy(number):
            return
        if self._signal is not None:
            self._is_abandoned.set()
            return
        self._signal = number
        self._stop()

    def _exit_code(self) -> int:
        if any(each.checks.lost for each in self._workloads.values()):
            return CommandFailed.exit_code
        if self._problem is not None:
            return self._problem.exit_code
        return 0 if self._signal is None else 128 + self._signal

    def _stop(self) -> None:
        for load in self._loads.values():
            load.stop()

    async def _apply_load(self) -> None:
        loading = asyncio.gather(*(self._guarded(each.run()) for each in self._loads.values()))
        watching = asyncio.create_task(self._guarded(self._watch_room()))
        began_s = perf_counter()
        try:
            while not loading.done():
                # A timer may fire a little early. That must not cause a second, very short interval.
                due_s = INTERVAL_SECONDS * (round((perf_counter() - began_s) / INTERVAL_SECONDS) + 1)
                await asyncio.wait([loading], timeout=began_s + due_s - perf_counter())
                if not loading.done():
                    intervals = {name: load.take_interval() for name, load in self._loads.items() if load.is_running}
                    totals = {name: load.total for name, load in self._loads.items()}
                    self._report.progress(perf_counter() - began_s, intervals, totals)
        finally:
            self._stop()
            watching.cancel()
            await asyncio.wait([watching])
            await loading
        if not watching.cancelled():
            watching.result()

    async def _watch_room(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_SECONDS)
            for workload in self._workloads.values():
                # The load shows the same outage. It creates no key until a check succeeds.
                with suppress(OperationFailed):
                    await workload.check_room(is_running=True)

    async def _finish(self) -> None:
        steps = (_repeat(each.finish, CLEANUP_SECONDS_MAX, "cleanup") for each in self._workloads.values())
        finishing = asyncio.gather(*map(self._guarded, steps))
        abandoned = asyncio.create_task(self._is_abandoned.wait())
        abandoned.add_done_callback(lambda _: finishing.cancel())
        if not (await asyncio.wait([finishing], timeout=INTERVAL_SECONDS))[0]:
            keys = "Ctrl-C twice" if self._signal is None else "Ctrl-C"
            with suppress(OSError):
                click.echo(f"Verifying the last writes and cleaning up. To skip this, press {keys}.", err=True)
        with suppress(asyncio.CancelledError):
            await finishing
        abandoned.cancel()

    async def _guarded(self, work: Coroutine[None, None, object]) -> None:
        """Stops all loads if `work` fails, and keeps the first error of the cluster for the summary."""
        try:
            await work
        except (CommandFailed, MufakatError) as error:
            self._problem = self._problem or (error if isinstance(error, CommandFailed) else to_command_error(error))
            self._stop()


def _load_of(plan: Plan, workload: Workload) -> Load:
    clients = [TaskClient(partial(workload.operate, number)) for number in range(plan.clients)]
    return Load(clients, plan.seconds, give_up_s=TIMEOUT_SECONDS, rate=plan.rate, backoff_s=BACKOFF_SECONDS)


async def _repeat(step: Callable[[], Awaitable[None]], seconds: float, phase: str) -> None:
    """Repeats `step` until it succeeds. Raises `NoCluster` if it still fails after `seconds`."""
    until_s = perf_counter() + seconds
    while True:
        try:
            return await step()
        except OperationFailed as error:
            if perf_counter() >= until_s:
                raise NoCluster(f"The {phase} still failed after {seconds:g} s. {error}") from None
        await asyncio.sleep(BACKOFF_SECONDS)


@contextmanager
def _handling_signals(on_signal: Callable[[int], None]) -> Iterator[None]:
    """Calls `on_signal` in the event loop. `loop.add_signal_handler` does not exist on Windows."""
    loop = asyncio.get_running_loop()
    previous = {
        each: signal.signal(each, lambda number, _: loop.call_soon_threadsafe(on_signal, number))
        for each in _SIGNALS
        # A program such as `nohup` ignores a signal on purpose.
        if signal.getsignal(each) != signal.SIG_IGN
    }
    try:
        yield
    finally:
        for each, handler in previous.items():
            signal.signal(each, handler)
