"""Runs a group of RaftNodes in one event loop, with a `MemoryNetwork` and in-memory filesystems.

The nodes and the event loop share one clock. It skips the time in which all nodes only wait, so an election or a
lease costs no real time. It also skips pauses of the test process, or the group would lose its leader whenever the
host is busy. Tests must measure durations on this clock.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from itertools import starmap
from time import monotonic
from typing import Any

from mufakat_server.raft.admission.joining import is_empty
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.types import Role
from mufakat_server.raft.hooks import UNTIMED, ServiceHooks
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.state_machine import FIRST_VERSION, ApplyContext
from mufakat_server.raft.storage.disk_queue import DiskQueue
from mufakat_server.raft.storage.incarnation import load_admission
from tests.helpers import eventually
from tests.raft.node.faulty_files import FaultyFiles
from tests.raft.node.network import MemoryNetwork, MemoryTransport
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage

#: The most real time that the clock counts at once. Nodes tolerate several such steps before they detect a stall.
STEP_SECONDS_MAX = 0.02


class GroupClock:
    """Replaces the clock of the running event loop. It jumps to the next timer unless a thread is at work."""

    def __init__(self, may_skip: Callable[[], bool]) -> None:
        loop: Any = asyncio.get_running_loop()
        self._may_skip = may_skip
        self._now_s, self._real_s = loop.time(), monotonic()
        self._select = partial(type(loop._selector).select, loop._selector)
        self._run_in_executor = partial(type(loop).run_in_executor, loop)
        self._jobs: list[asyncio.Future] = []
        loop.time, loop._selector.select, loop.run_in_executor = self._seconds, self._wait, self._start_job

    def __call__(self) -> int:
        return int(self._seconds() * 1000)

    def _seconds(self) -> float:
        before_s, self._real_s = self._real_s, monotonic()
        self._now_s += min(self._real_s - before_s, STEP_SECONDS_MAX)
        return self._now_s

    def _start_job(self, *arguments: Any) -> asyncio.Future:
        self._jobs.append(self._run_in_executor(*arguments))
        return self._jobs[-1]

    def _wait(self, timeout_s: float | None) -> list[Any]:
        if timeout_s is None or not self._may_skip() or not all(job.done() for job in self._jobs):
            return self._select(timeout_s and min(timeout_s, STEP_SECONDS_MAX))
        events = self._select(0)
        if not events:
            self._now_s += timeout_s
        return events


def _is_busy(disk: DiskQueue, is_full: bool) -> bool:
    """A write that waits for free space does not count, because only the test can end that wait."""
    if disk._closing.is_set():
        return not all(thread.done() for thread in disk._ends)
    return bool(disk._futures or (disk.waiting and not is_full))


async def each_turn_until(predicate: Callable[[], Any]) -> None:
    """Checks the predicate in each iteration of the event loop, to catch the first moment at which it holds."""
    async with asyncio.timeout(20):
        while not predicate():  # noqa: ASYNC110 - the test needs the exact iteration
            await asyncio.sleep(0)


class ListMachine:
    """A state machine that stores every command and returns the number of commands. A test may set `due_ms`."""

    version = begins = known = floor = FIRST_VERSION
    join = b"+".join
    payloads = None
    has_state = True

    def __init__(self) -> None:
        self.commands: list[bytes] = []
        self.due_ms: int | None = None

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        self.commands.append(command)
        return len(self.commands)

    def advance(self, context: ApplyContext) -> None:
        if self.due_ms is not None and context.time_ms >= self.due_ms:
            self.due_ms = None

    def next_due_ms(self) -> int | None:
        return self.due_ms

    def snapshot(self) -> Iterator[bytes]:
        return iter(tuple(self.commands))

    def drop(self) -> list[object]:
        old, self.commands, self.has_state = self.commands, [], False
        return [old]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.commands = list(chunks)
        self.has_state = True


class Group:
    """A group of voters that can be crashed and restarted. By default, requests wait longer than an election.

    `machine` creates a state machine, `core` has options for `CoreConfig`, and `config` for `NodeConfig`.
    """

    def __init__(
        self, ids: Iterable[str] = "abc", *, machine: Any = ListMachine, core: dict | None = None, **config: Any
    ) -> None:
        self.ids = tuple(ids)
        self.network = MemoryNetwork()
        self.files: dict[str, MemoryFiles] = defaultdict(FaultyFiles)
        self.nodes: dict[str, RaftNode] = {}
        self.fatal: list[BaseException] = []
        #: How far the clock of each node is ahead. Raising a value simulates a stall of that node.
        self.ahead_ms: dict[str, int] = defaultdict(int)
        self._machine, self._core = machine, core or {}
        self._config = {"voters": self.ids, "leader_wait_ms": 10_000, "request_timeout_ms": 10_000, **config}
        #: True for each disk that is full.
        self._disks: dict[DiskQueue, bool] = {}
        self.clock_ms = GroupClock(lambda: bool(self.nodes) and not any(starmap(_is_busy, self._disks.items())))

    async def __aenter__(self) -> Group:
        for id in self.ids:
            self.start(id)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.crash(*self.nodes)

    def start(self, id: str, *, must_be_admitted: bool = False, **config) -> RaftNode:
        """Starts a node from its disk."""

        def on_full(is_full: bool) -> None:
            self._disks[disk] = is_full
            self.nodes[id].disk_full(is_full)

        storage, recovered = open_memory_storage(self.files[id])
        disk = DiskQueue(
            storage,
            on_fatal=lambda error: self.nodes[id].fail(error),
            on_full=on_full,
            on_batch=float,
            full_retry_seconds=0.005,
        )
        node = RaftNode(
            NodeConfig(group="test", core=CoreConfig(id=id, **self._core), **{**self._config, **config}),
            machine=self._machine(),
            storage=storage,
            disk=disk,
            recovered=recovered,
            transport=MemoryTransport(self.network, id),
            clock_ms=lambda: self.clock_ms() + self.ahead_ms[id],
            timing=UNTIMED,
            attach=self.attach,
            on_fatal=self.fatal.append,
            admitted=not (must_be_admitted and is_empty(recovered)),
            admission=load_admission(MEMORY_DIRECTORY, recovered, files=self.files[id]) if must_be_admitted else None,
        )
        self.nodes[id] = self.network.receivers[id] = node
        self._disks[disk] = False
        node.start()
        return node

    def attach(self, node: RaftNode) -> ServiceHooks:
        return ServiceHooks(count_waiting=lambda: 0)

    async def crash(self, *ids: str) -> None:
        """Stops the nodes without a leadership transfer. Their peers see broken connections."""
        for id in ids:
            node = self.nodes.pop(id)
            self.network.detach(id)
            await node.stop(handover_s=0)

    @property
    def leaders(self) -> list[RaftNode]:
        return [node for node in self.nodes.values() if node.core.state.role is Role.LEADER]

    async def leader(self) -> RaftNode:
        """Waits until all running nodes agree on a leader, and returns that leader."""

        def agreed() -> bool:
            known = {node.core.state.leader for node in self.nodes.values()}
            return len(known) == 1 and known <= set(self.nodes) and len(self.leaders) == 1

        await eventually(agreed)
        return self.leaders[0]

    async def leader_after(self, former: RaftNode) -> RaftNode:
        """Waits for a leader other than `former` and returns it. Send the next requests directly to this leader,
        because other nodes may still forward to `former`, which can give an unknown outcome."""
        return await eventually(lambda: next((node for node in self.leaders if node is not former), None))

    async def follower(self) -> RaftNode:
        leader = await self.leader()
        return next(node for node in self.nodes.values() if node is not leader)

    async def lead(self, node: RaftNode) -> None:
        """Transfers leadership to the node and waits until all nodes agree. A transfer that times out is retried."""

        def leads() -> bool:
            for leader in self.leaders:
                if leader is not node:
                    leader.leadership.maybe_start(node.id)
            return self.leaders == [node]

        await eventually(leads)
        await self.leader()

    async def seconds_of(self, work: Awaitable[Any]) -> float:
        """Awaits `work` and returns its duration on the group's clock."""
        began_ms = self.clock_ms()
        await work
        return (self.clock_ms() - began_ms) / 1000
