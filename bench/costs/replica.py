"""A single replica of the queue group on a real disk, for the storage and snapshot benchmarks.

The replica is wired as in `services.app`, but without HTTP. As the only voter, it commits after its own fsync.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from mufakat_server.common.clock import now_ms
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.types import Role
from mufakat_server.raft.disk import DiskQueue
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.storage import open_storage
from mufakat_server.services.queue.replicated.commands import EnqueueBatch
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.machine import ReplicatedMachine

#: Messages per entry. This is the largest batch that a client may send.
BATCH_MESSAGES = 1_000
#: Interval of the `Ticker`, shorter than any heartbeat interval.
TICK_SECONDS = 0.002


class NoPeers:
    """Transport of a single-node cluster."""

    def send(self, message: Message) -> bool:
        return False

    def flush(self) -> None:
        """Does nothing, because there are no peers."""

    def is_connected(self, peer: str) -> bool:
        return False


def open_replica(directory: Path) -> RaftNode:
    """Recovers or creates a replica, which the caller must start and stop. Needs a running event loop. The replica
    takes snapshots only after `take_snapshot_soon`."""
    storage, recovered = open_storage(directory)
    machine = ReplicatedMachine(QueueMachine)

    def on_fatal(error: BaseException) -> None:
        raise error

    disk = DiskQueue(storage, on_fatal=on_fatal, on_full=lambda full: node.disk_full(full))
    never = 1 << 60
    config = NodeConfig(
        group="queue", core=CoreConfig(id="node1"), voters=("node1",),
        snapshot_entries=never, snapshot_bytes=never, snapshot_work=never,
    )  # fmt: skip
    node = RaftNode(
        config,
        machine=machine,
        storage=storage,
        disk=disk,
        recovered=recovered,
        transport=NoPeers(),
        clock_ms=now_ms,
        on_fatal=on_fatal,
    )
    return node


async def wait_for(condition: Callable[[], bool], *, seconds: float = 120.0) -> None:
    """Polls until `condition` is true. Raises TimeoutError after `seconds`."""
    until = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > until:
            raise TimeoutError(f"the condition was not met within {seconds} s")
        await asyncio.sleep(TICK_SECONDS)


async def wait_leading(node: RaftNode) -> None:
    await wait_for(lambda: node.core.state.role is Role.LEADER)


async def enqueue(node: RaftNode, messages: int, payload: bytes) -> None:
    batch = tuple(("default", payload, 0, 0, 0) for _ in range(BATCH_MESSAGES))
    command = encode_command(EnqueueBatch(batch))
    for _ in range(messages // BATCH_MESSAGES):
        answer = await node.propose(command)
        assert answer["ok"], answer


def take_snapshot_soon(node: RaftNode) -> None:
    """Makes the next applied entry trigger a snapshot."""
    node.config = replace(node.config, snapshot_entries=1)


def take_no_more(node: RaftNode) -> None:
    node.config = replace(node.config, snapshot_entries=1 << 60)


@dataclass
class Ticker:
    """Measures how late the event loop wakes a task that sleeps for `TICK_SECONDS`."""

    #: Seconds between consecutive wake-ups.
    gaps: list[float] = field(default_factory=list)

    async def __aenter__(self) -> "Ticker":
        self._task = asyncio.create_task(self._tick(), name="ticker")
        await asyncio.sleep(0)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _tick(self) -> None:
        before = time.perf_counter()
        while True:
            await asyncio.sleep(TICK_SECONDS)
            now = time.perf_counter()
            self.gaps.append(now - before)
            before = now

    @property
    def largest_ms(self) -> float:
        return max(self.gaps, default=0.0) * 1000

    @property
    def p99_ms(self) -> float:
        return sorted(self.gaps)[int(0.99 * len(self.gaps))] * 1000 if self.gaps else 0.0
