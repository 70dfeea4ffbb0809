"""Implements `mufakat.testing.simulated_cluster` on top of `World`, which runs real nodes on virtual time.

The application under test is one simulated process on its own computer. The process lives across calls of `run`, and
ends with the cluster.
"""

import asyncio
import gc
import traceback
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from types import FrameType
from typing import Any, NoReturn

import mufakat.sync
from mufakat._locking import hold_checks
from mufakat.testing import GROUPS, WAIT_SECONDS_MAX, ClusterFailed, Failover, SimulatedCluster

from .node import Node
from .skipping import Skipping
from .stdlib_patches import clocks_of, replaced, seeded_random, threads_of
from .world import World, open_world

#: Default time limit of `run`: two days of virtual time.
RUN_SECONDS_MAX = 172_800.0
POLL_SECONDS = 0.01
#: Default start time.
NOW = datetime(2026, 1, 1, tzinfo=UTC)

ELSEWHERE = (
    "A simulated cluster has its own event loop, which runs only inside `run`. Make the test a plain function, "
    "without `async`, and pass a coroutine to `run`: `cluster.run(story())`."
)
ENDED = "This cluster stopped when its `with` block ended. In a fixture, use `yield` instead of `return`."
NO_THREADS = (
    "`mufakat.sync` waits in threads, which cannot use simulated time. Use `mufakat.connect` within `run`, or a real "
    "cluster: `mufakat.testing.cluster`."
)


class _World(World):
    """A `World` whose nodes are named node1, node2 and so on. They have loopback addresses, so that code which uses
    such an address outside the simulation by mistake does not contact a real remote host."""

    NAME = "node"
    NETWORK = "127.0.1."


class WorldCluster:
    """Implements `mufakat.testing.SimulatedCluster`, which documents the public methods."""

    def __init__(self, world: World, clock: type[datetime]) -> None:
        self.nodes: tuple[str, ...] = tuple(world.nodes)
        self.datetime = clock
        self.world = world
        self._application = world.new_client("application")

    @property
    def addresses(self) -> list[str]:
        if asyncio._get_running_loop() is not None:
            self._check_here()
        return [self.world.url(node) for node in self.nodes]

    def run[Result](self, work: Coroutine[Any, Any, Result], *, within: float = RUN_SECONDS_MAX) -> Result:
        is_elsewhere = asyncio._get_running_loop() is not None
        if is_elsewhere or self.world.loop.is_closed():
            work.close()
            raise ClusterFailed(ELSEWHERE if is_elsewhere else ENDED)
        task = self._application.start(work, "run")
        if not self.world.loop.run_while(lambda: not task.done(), round(within * 1_000_000)):
            where = _where(task)
            task.cancel()
            raise ClusterFailed(f"Timed out after {within:g} s of simulated time. The coroutine waits here:\n{where}")
        return task.result()

    async def sleep_until(self, moment: datetime) -> None:
        now = self.datetime.now(moment.tzinfo)
        if moment < now:
            raise ValueError(f"{moment} is in the past: the simulated time is {now}.")
        await asyncio.sleep((moment - now).total_seconds())

    async def kill(self, node: str) -> None:
        self._node(node).kill()

    async def stop(self, node: str) -> None:
        await self.thaw(node)
        self._node(node).stop()
        await self._wait(lambda: not self._node(node).is_running, f"{node} has ended")

    async def start(self, node: str) -> None:
        self._node(node).start()
        await self._wait(lambda: self._node(node).is_serving, f"{node} answers")

    async def freeze(self, node: str) -> None:
        self._node(node).freeze()

    async def thaw(self, node: str) -> None:
        self._node(node).thaw()

    async def cut(self, node: str) -> None:
        self.world.isolate(self._node(node).name)

    async def mend(self) -> None:
        self._check_here()
        self.world.mend()

    async def leader(self, group: str) -> str:
        self._check_here()
        if group not in GROUPS:
            raise ValueError(f"There is no group `{group}`. The groups are: {', '.join(GROUPS)}.")
        return (await self._wait(partial(self._leader, group), f"`{group}` has a leader")).name

    async def kill_leader(self, group: str) -> Failover:
        old, killed_s = await self.leader(group), self.world.loop.time()
        await self.kill(old)
        return Failover(old, await self.leader(group), self.world.loop.time() - killed_s)

    def _leader(self, group: str) -> Node | None:
        awake = sum(node.is_running and not node.is_frozen for node in self.world.nodes.values())
        if 2 * awake <= len(self.nodes):
            raise ClusterFailed(
                f"`{group}` cannot elect a leader: {awake} of {len(self.nodes)} nodes are running, but a majority is "
                "required. Call `start` or `thaw` for a node first."
            )
        return self.world.leader(group)

    def _node(self, name: str) -> Node:
        self._check_here()
        if name not in self.world.nodes:
            raise ValueError(f"There is no node `{name}`. The nodes are: {', '.join(self.nodes)}.")
        return self.world.nodes[name]

    def _check_here(self) -> None:
        if asyncio._get_running_loop() is not self.world.loop:
            raise ClusterFailed(ELSEWHERE)

    async def _wait[Result](self, condition: Callable[[], Result | None], what: str) -> Result:
        """Polls `condition` until its result is truthy, and returns that result."""
        until_s = self.world.loop.time() + WAIT_SECONDS_MAX
        while not (found := condition()):
            if self.world.loop.time() > until_s:
                raise ClusterFailed(f"Timed out after {WAIT_SECONDS_MAX:.0f} s while waiting until {what}.")
            await asyncio.sleep(POLL_SECONDS)
        return found

    def end(self) -> None:
        """Cancels the remaining tasks of the application and waits for their cleanup."""

        async def cancel_all() -> None:
            left = [task for task in self._application.tasks if task is not asyncio.current_task()]
            for task in left:
                task.cancel()
            await asyncio.gather(*left, return_exceptions=True)

        self.run(cancel_all())


def _where(task: asyncio.Task[Any]) -> str:
    """Returns the stack trace of a suspended task, outermost frame first."""
    frames: list[tuple[FrameType, int]] = []
    each: Any = task.get_coro()
    while (frame := getattr(each, "cr_frame", None)) is not None:
        frames.append((frame, frame.f_lineno))
        each = each.cr_await
    return "".join(traceback.StackSummary.extract(iter(frames)).format())


def _refuse(*_: object) -> NoReturn:
    raise ClusterFailed(NO_THREADS)


def _failures_of(world: World) -> list[str]:
    # Collect garbage first. asyncio reports a task's unhandled exception only when the task is destroyed. That
    # may not happen until a garbage collection.
    gc.collect()
    return world.failures


@contextmanager
def open_cluster(nodes: int, seed: int, now: datetime | None) -> Iterator[SimulatedCluster]:
    """Starts a simulated cluster.

    Raises `ClusterFailed` if it is called in a running event loop, and on exit if a node or a task has failed.
    """
    if asyncio._get_running_loop() is not None:
        raise ClusterFailed(ELSEWHERE)
    with ExitStack() as stack:
        # The library's periodic check of held locks would limit each jump over idle time. It is needed only after a
        # loss of data.
        stack.enter_context(replaced(hold_checks, CHECK_SECONDS=RUN_SECONDS_MAX))
        stack.enter_context(replaced(mufakat.sync, Portal=_refuse))
        stack.enter_context(seeded_random(seed))
        world = stack.enter_context(open_world(_World(seed, nodes=nodes)))
        now_s = (now or NOW).timestamp()
        world.set_date(now_s)
        clock = stack.enter_context(clocks_of(world, now_s))
        stack.enter_context(threads_of(world))
        Skipping(world)
        cluster = WorldCluster(world, clock)
        try:
            yield cluster
        except BaseException as error:
            for failure in _failures_of(world):
                error.add_note(f"Another unreported failure: {failure}")
            raise
        cluster.end()
        if failures := _failures_of(world):
            cause = world.loop.unhandled[0][1].get("exception") if world.loop.unhandled else None
            raise ClusterFailed("\n  ".join(("Unreported failures:", *failures))) from cause
