"""Counts what one operation and an idle minute cost the nodes at one size of a dimension."""

import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import BuiltinFunctionType, CodeType, MethodDescriptorType
from typing import NamedTuple
from unittest.mock import patch

from mufakat_server.services.queue.replicated.admission import capacity
from mufakat_server.services.simulation.transports import Transport
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.simulation.harness.plan import REDIS_PORT
from tests.simulation.scaling.clients import Clients

#: The larger size is this many times the smaller one, and may cost `GROWTH_MAX` times as much.
FACTOR, GROWTH_MAX = 10, 1.3
#: The default of the smaller size.
SIZE = 200
#: Some samples of an operation include a heartbeat or a timer. The minimum ignores them.
SAMPLES = 9
#: The time between two samples. It is not a multiple of any timer's period.
PAUSE_SECONDS = 0.0637
#: The nodes finish the work of an operation within this time after its response.
REST_SECONDS = 0.008
#: The nodes finish the work of their start and of a new size within this time.
SETTLE_SECONDS = 4
#: After this time without requests, a connection's request rate is 0.
QUIET_SECONDS = 10


class Cost(NamedTuple):
    """The sums over all nodes."""

    #: Calls of Python and built-in functions by the product and its packages.
    calls: float
    log_bytes: float
    #: Writes to sockets, for peers and for clients.
    messages: float


@dataclass(frozen=True)
class Dimension:
    name: str
    group: str
    #: Adds the item with this number, such as a queue or a waiting consumer.
    add: Callable[[Clients, int], Awaitable[object]]
    #: Performs the operation. Its second argument is the size.
    operate: Callable[[Clients, int], Awaitable[object]]
    #: The fields of `Cost` that may grow with the size, and the reason.
    linear: tuple[str, ...] = ()
    linear_when_idle: tuple[str, ...] = ()
    reason: str = ""
    #: A shorter time is scaled to a minute. It must end before the clients repeat their requests.
    idle_seconds: float = 60


class Growth(NamedTuple):
    """The costs at the smaller and at the larger size."""

    operation: tuple[Cost, Cost]
    idle: tuple[Cost, Cost]

    def violations(self, dimension: Dimension) -> list[str]:
        return [
            f"{what}: {field} grow from {getattr(small, field):g} to {getattr(large, field):g}"
            for what, (small, large), linear in (
                ("one operation", self.operation, dimension.linear),
                ("an idle minute", self.idle, dimension.linear_when_idle),
            )
            for field in Cost._fields
            if getattr(large, field) > getattr(small, field) * GROWTH_MAX * (FACTOR if field in linear else 1)
        ]


class Meter:
    def __init__(self, world: World, group: str) -> None:
        self._world = world
        self._log = world.leader(group).context.nodes[group].core.log
        self._calls = self._messages = 0
        #: The functions whose calls count, by id. Hashing a code object is slow.
        self._counted: dict[int, CodeType] = {}

    def cost_of(self, work: Callable[[], object]) -> Cost:
        """Call it within `counting`."""
        self._calls = self._messages = 0
        index = self._log.last_index
        work()
        return Cost(self._calls, self._log.data_bytes(index, self._log.last_index), self._messages)

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Unlike `sys.setprofile`, `sys.monitoring` can leave the other functions at their full speed."""
        loop, nodes, counted, write = self._world.loop, self._world.nodes, self._counted, Transport.write.__code__
        monitoring, events, tool = sys.monitoring, sys.monitoring.events, sys.monitoring.PROFILER_ID

        def on_start(code: CodeType, _: int) -> object:
            if code is write:
                self._messages += loop.process.name in nodes
            elif id(code) in counted or _is_counted(sys._getframe(1).f_globals.get("__name__", "")):
                counted[id(code)] = code
                self._calls += loop.process.name in nodes
            else:
                return monitoring.DISABLE
            return None

        def on_call(code: CodeType, _: int, called: object, __: object) -> object:
            if id(code) not in counted:
                return monitoring.DISABLE
            if type(called) in (BuiltinFunctionType, MethodDescriptorType):
                self._calls += loop.process.name in nodes
            return None

        callbacks = {events.PY_START: on_start, events.PY_RESUME: on_start, events.CALL: on_call}
        monitoring.use_tool_id(tool, "meter")
        try:
            for event, callback in callbacks.items():
                monitoring.register_callback(tool, event, callback)
            monitoring.set_events(tool, sum(callbacks))
            yield
        finally:
            monitoring.set_events(tool, 0)
            monitoring.free_tool_id(tool)


def _is_counted(module: str) -> bool:
    """The simulation and the standard library do not count, because they also stand for the kernel."""
    is_simulation = module.startswith(("mufakat_server.services.simulation", "tests."))
    return not is_simulation and module.partition(".")[0] not in sys.stdlib_module_names


def measure(dimension: Dimension, size: int) -> Growth:
    (operation, idle), (larger_operation, larger_idle) = _costs(dimension, size), _costs(dimension, size * FACTOR)
    return Growth((operation, larger_operation), (idle, larger_idle))


def _costs(dimension: Dimension, size: int) -> tuple[Cost, Cost]:
    settings = {"MUFAKAT_REDIS_PORT": str(REDIS_PORT)} if dimension.group == "cache" else {}
    with (
        # A script pauses after some processor time, and the slow log reads the real clock. Both depend on the host.
        patch("time.thread_time", lambda: 0.0),
        patch("mufakat_server.services.base.node.slow_commands.THRESHOLD_US", -1),
        # Ten simulated minutes would take too long.
        patch.object(capacity, "ROOM_IDLE_MS", 0),
        mufakat_world(seed=1, groups=(dimension.group,), settings=settings) as world,
    ):
        clients, meter = Clients(world, dimension.group), Meter(world, dimension.group)
        clients.run(*(dimension.add(clients, number) for number in range(size)))
        world.sleep(SETTLE_SECONDS)

        def operate() -> None:
            clients.run(dimension.operate(clients, size))
            world.sleep(REST_SECONDS)

        samples = []
        with meter.counting():
            for _ in range(SAMPLES):
                world.sleep(PAUSE_SECONDS)
                samples.append(meter.cost_of(operate))
        # The connections of the items have been quiet since they were added.
        world.sleep(QUIET_SECONDS - SETTLE_SECONDS)
        with meter.counting():
            idle = meter.cost_of(lambda: world.sleep(dimension.idle_seconds))
        clients.check()
        assert world.failures == []
    per_minute = Cost(*(each * 60 / dimension.idle_seconds for each in idle))
    return Cost(*map(min, zip(*samples, strict=True))), per_minute
