"""A simulated node with its computer: power, disk, clock, network address and process.

    off ──power_on──> idle ──start──> running ──stop, kill, exit──> idle
     ^────────────────power_off─────────────┘

The process runs `services.app.serve`, like a real node. After a kill, all its writes stay readable. After a power
loss, synced data survives, together with a random part of the unsynced data.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.system.cpu_pressure import SchedulerCounts
from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.services.app import serve
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.environment import Environment

from .clock import ComputerClock
from .disk import Disk
from .loop import ROUND_US, Process, State, WorldLoop
from .network import DESCRIPTORS_MAX, Network
from .threads import SimulatedThreads

#: Wall clock at the start of the simulation (2026-01-01), in microseconds.
WALL_BEGINNING_US = 1_767_225_600_000_000


class Node:
    """One node and its computer, with methods that inject faults."""

    def __init__(
        self,
        seed: int,
        name: str,
        address: str,
        *,
        loop: WorldLoop,
        network: Network,
        threads: SimulatedThreads,
        settings: Callable[[], Settings],
        count: Callable[[str], None],
        on_exit: Callable[[Node, Process, BaseException | None], None],
    ) -> None:
        """
        Args:
            count: called with the name of each fault that took effect.
            on_exit: called when the node exits by itself or after `stop`.
        """
        self.name = name
        self._seed = seed
        self._loop = loop
        self._network = network
        self._threads = threads
        self._on_exit = on_exit
        self.random = Random(f"{seed} {name}")
        self.host = network.new_host(name, address)
        self.clock = ComputerClock(offset_us=self.random.randint(0, 10_000_000))
        #: The wall clock is this value plus the boottime clock (Linux's CLOCK_BOOTTIME, which includes suspends).
        self.wall_beginning_us = WALL_BEGINNING_US + loop.now_us - self.clock.boottime_us(loop.now_us)
        self.disk = Disk(self.random, threads.pause, count=count)
        #: Returns the settings for the next start.
        self.settings = settings
        #: Environment variables for this node only. Changes take effect at the next start.
        self.variables: dict[str, str] = {}
        #: The process of the node; None if the node is not running.
        self.process: Process | None = None
        #: The running node's internal state, including its Raft groups. None until the node has created it.
        self.context: NodeContext | None = None
        #: True once the node accepts clients. Only the next start resets it.
        self.is_serving = False
        #: The number of starts, and the times at which the node was killed or crashed.
        self.start_count = 0
        #: The memory figures that the node reads. The simulation does not enforce the limit.
        self.memory_limit_bytes = self.resident_bytes = 0
        #: The same for the processor. Computation takes no simulated time, so they change only if a test sets them.
        self.cpu_s, self.scheduler_counts = 0.0, SchedulerCounts()
        self.cpu_limit_ms: int | None = None
        self.deaths_us: list[int] = []
        self._stop: asyncio.Event | None = None
        self._suspended_us: int | None = None
        #: The limit of file descriptors at the last start. The node uses this limit until it restarts.
        self._descriptors = 0
        #: The speed of the clocks while the computer is not suspended.
        self._rate_permille = 1000
        #: True if `start` was called during a suspend. The node then starts on `resume`.
        self._is_to_start = False

    @property
    def is_running(self) -> bool:
        """True if the node has a process, even a frozen one."""
        return self.process is not None

    @property
    def is_frozen(self) -> bool:
        return self.process is not None and self.process.state is State.FROZEN

    def start(self) -> None:
        """Starts the node. On a suspended computer, the start is delayed until `resume`.

        Does nothing if the computer has no power, or if the node is running or still stopping.

        Raises:
            SettingsError: `variables` contains an invalid setting.
        """
        if self.process is not None or not self.host.is_up:
            return
        if self._suspended_us is not None:
            self._is_to_start = True
            return
        # Load the settings first, so that an error leaves no half-started node.
        settings = self.settings()
        self.start_count += 1
        self._descriptors = self.host.descriptors_max
        self.context = None
        self.is_serving = False
        loop = self._loop
        process = self.process = loop.new_process(self.name, self.clock)
        self._network.place(process, self.host)
        self.disk.process_died()
        self._stop = stop = asyncio.Event()
        environment = Environment(
            clock_ms=process.now_ms,
            steady_ms=lambda: self.clock.boottime_us(loop.now_us) // 1000,
            # `float()` returns 0.0, so every measured duration is 0. Computation takes no simulated time.
            stopwatch_s=float,
            cpu_s=lambda: self.cpu_s,
            cpu_limit_ms=lambda: self.cpu_limit_ms,
            scheduler_counts=lambda: self.scheduler_counts,
            wall_us=lambda: self.wall_beginning_us + self.clock.boottime_us(loop.now_us),
            random=Random(f"{self._seed} {self.name} {self.start_count}"),
            files=self.disk.files,
            threads=self._threads.of(process),
            look_up=self._look_up,
            open_files_max=lambda: self.host.descriptors_max,
            is_hung_up=lambda connection: connection.has_hung_up(),
            look_at_disk=self._look_at_disk,
            memory_limit_bytes=lambda: self.memory_limit_bytes,
            resident_bytes=lambda: self.resident_bytes,
        )
        work = serve(settings, environment, stop, on_made=self._on_made, on_serving=self._on_serving)
        serving = process.start(work, "serve")
        serving.add_done_callback(lambda task: self._on_end(process, task))

    async def _look_up(self, host: str) -> list[str]:
        return [address[0] for *_, address in await self._loop.getaddrinfo(host, None)]

    def stop(self) -> None:
        """Begins a graceful shutdown, like SIGTERM. The process exits some time later."""
        if self.process is not None and self._stop is not None:
            self.process.when_running(partial(self.process.call_soon, self._stop.set))

    def kill(self) -> None:
        """Ends the process immediately, like SIGKILL."""
        process, self.process = self.process, None
        self.context = None
        if process is not None:
            self.deaths_us.append(self._loop.now_us)
            process.kill()
            self.disk.process_died()

    def freeze(self) -> None:
        """Pauses the process, like SIGSTOP or a virtual machine that is not scheduled."""
        if self.process is not None:
            self.process.freeze()

    def thaw(self) -> None:
        """Resumes a frozen process. Does nothing while the computer is suspended."""
        if self.process is not None and self._suspended_us is None:
            self.process.thaw()

    def power_off(self) -> None:
        if not self.host.is_up:
            return
        # Disconnect first. Otherwise `kill` would close the connections, and the peers would notice at once.
        self.host.power_off()
        self.kill()
        self.disk.power_lost()

    def power_on(self) -> None:
        self.host.power_on()

    def lose_disk(self) -> None:
        """Cuts the power, and restores it with an empty disk. Does not start the node."""
        self.power_off()
        self.disk.wipe()
        self.power_on()

    def suspend(self) -> None:
        """Suspends the computer, like a laptop, until `resume`. Only its boottime and wall clocks keep counting."""
        if self._suspended_us is None:
            self._suspended_us = self._loop.now_us
            self.freeze()
            self._set_clock(0)

    def resume(self) -> None:
        if self._suspended_us is None:
            return
        self.clock.suspend(self._loop.now_us - self._suspended_us)
        self._suspended_us = None
        self._set_clock(self._rate_permille)
        self.thaw()
        if self._is_to_start:
            self._is_to_start = False
            self.start()

    def heal(self) -> None:
        """Removes all faults of power, disk, clock and limits, and starts the node if necessary."""
        self.host.descriptors_max = DESCRIPTORS_MAX
        if self._descriptors < DESCRIPTORS_MAX:
            # The node started with a low descriptor limit. Restart it, so that it uses the normal limit.
            self.kill()
        self.power_on()
        self.disk.heal()
        self.resume()
        self.clock_runs_at(1000)
        self.thaw()
        if self.process is not None:
            self.process.round_us = ROUND_US
        self.start()

    def clock_runs_at(self, rate_permille: int) -> None:
        """Sets the speed of the clock: 1000 is accurate, and 0 stops it."""
        self._rate_permille = rate_permille
        if self._suspended_us is None:
            self._set_clock(rate_permille)

    def clock_jumps(self, seconds: float) -> None:
        self.clock.jump(self._loop.now_us, round(seconds * 1_000_000))
        self._clock_changed()

    def _set_clock(self, rate_permille: int) -> None:
        self.clock.set_rate(self._loop.now_us, rate_permille)
        self._clock_changed()

    def _clock_changed(self) -> None:
        if self.process is not None:
            self.process.clock_changed()

    def _look_at_disk(self, directories: Sequence[Path]) -> DiskSpace:
        for directory in directories:
            self.disk.files.names(directory)
        return self.disk.space()

    def _on_made(self, context: NodeContext) -> None:
        self.context = context

    def _on_serving(self) -> None:
        self.is_serving = True

    def _on_end(self, process: Process, serving: asyncio.Task[BaseException | None]) -> None:
        """Called when `serve` has finished. Ends the process 1 ms later, so that its remaining callbacks can run."""
        failure = serving.exception() or serving.result()
        process.loop.after(1_000, self._end, process, failure)

    def _end(self, process: Process, failure: BaseException | None) -> None:
        if self.process is not process:
            return
        self._on_exit(self, process, failure)
        self.kill()
        if failure is None:
            self.deaths_us.pop()
