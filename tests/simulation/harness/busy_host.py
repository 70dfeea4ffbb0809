"""Simulates a busy host, for both modes of the simulator. The nodes are delayed, but none of them fails."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Protocol

from mufakat_server.services.simulation.world import World

KINDS = ("pauses of the leader", "pauses of all nodes", "slow nodes")
#: Shares of the seeds that have only a busy host, and that have a busy host and other faults.
ALONE_SHARE, MIXED_SHARE = 0.12, 0.12
#: Delays, in minimum election timeouts of a quiet host. Fixed timeouts tolerate a steady load. A growing load ends
#: above the maximum election timeout, so the timeouts must adapt.
STEADY, GROWS_FROM, GROWS_TO = 0.6, 0.3, 2.0
#: Growth of the delay per second, in seconds. A node observes several delays before their length has doubled.
GROWTH = 0.1
#: Duration of a steady and of a growing load, in minimum election timeouts.
STEADY_TIMEOUTS, GROWING_TIMEOUTS = 8, 22
COUNTERS = tuple(f"busy host: {kind}" for kind in KINDS)


@dataclass(frozen=True, slots=True)
class Load:
    kind: str
    grows: bool
    #: True if the only other fault is a sleep of the whole host. The first leader must then stay.
    is_alone: bool

    @property
    def timeouts(self) -> int:
        return GROWING_TIMEOUTS if self.grows else STEADY_TIMEOUTS


def draw_load(seed: int) -> Load | None:
    random = Random(f"load {seed}")
    share = random.random()
    if share >= ALONE_SHARE + MIXED_SHARE:
        return None
    return Load(random.choice(KINDS), grows=random.random() < 0.5, is_alone=share < ALONE_SHARE)


class Scheduler(Protocol):
    now_us: int

    def after(self, delay_us: int, call: Callable[..., None], *arguments: Any) -> None: ...


class Host(Protocol):
    def pause(self, name: str, length_us: int, *, only_leader: bool) -> None: ...

    def slow_down(self, round_trip_us: int) -> None:
        """Slows all nodes, with their disks and links, so that a round trip takes about this long."""


class BusyHost:
    def __init__(self, load: Load, seed: int, timeout_ms: int, scheduler: Scheduler, host: Host) -> None:
        self._load, self._scheduler, self._host = load, scheduler, host
        self._random = Random(f"busy host {seed}")
        self._timeout_us = timeout_ms * 1000
        self._began_us = scheduler.now_us
        self.stopped = False

    def begin(self, nodes: Sequence[str]) -> None:
        if self._load.kind == "slow nodes":
            self._slow_down()
            return
        for name in nodes:
            self._scheduler.after(self._random.randrange(self._timeout_us), self._pause, name)

    def _delay_us(self) -> float:
        if not self._load.grows:
            return STEADY * self._timeout_us
        grown_us = GROWTH * (self._scheduler.now_us - self._began_us)
        return min(GROWS_FROM * self._timeout_us + grown_us, GROWS_TO * self._timeout_us)

    def _pause(self, name: str) -> None:
        if not self.stopped:
            length_us = round(self._delay_us() * self._random.uniform(0.7, 1.0))
            self._host.pause(name, length_us, only_leader=self._load.kind == "pauses of the leader")
            self._scheduler.after(round(length_us * self._random.uniform(1.3, 1.9)), self._pause, name)

    def _slow_down(self) -> None:
        if not self.stopped:
            self._host.slow_down(round(self._delay_us()))
            self._scheduler.after(self._timeout_us // 2, self._slow_down)


def pause_often(world: World, name: str, *, times: int, seconds: float, between: float) -> None:
    for _ in range(times):
        world.nodes[name].freeze()
        world.sleep(seconds)
        world.nodes[name].thaw()
        world.sleep(between)
