"""Measures the longest event loop stall while a replica takes a snapshot and while it restores a snapshot.

    python -m bench.costs.snapshot_stall [--messages N]            (`make bench-snapshot`)

A real `RaftNode` on a real disk holds a million queued messages of 100 bytes. A task on the same event loop measures
the gaps between its wake-ups. The node also handles writes while it takes the snapshot. Both stalls must stay under
50 ms. The gaps without a snapshot are printed as a baseline, because they show the noise of the host.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from types import SimpleNamespace

from mufakat_server.common.clock import now_ms
from mufakat_server.common.system.runtime import freeze_garbage, run
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.types import Role
from mufakat_server.raft.hooks import UNTIMED, ServiceHooks
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.disk_queue import DiskQueue
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import Enqueue, EnqueueBatch
from mufakat_server.services.queue.replicated.model.limits import BATCH_MAX

STALL_MS_MAX = 50.0
PAYLOAD = b"x" * 100
#: Shorter than any heartbeat interval.
TICK_SECONDS = 0.002
WRITE_PAUSE_SECONDS = 0.005
NEVER = 1 << 60


def open_replica(directory: Path) -> RaftNode:
    """Returns the only voter of a queue group. It takes no snapshots by itself."""
    storage, recovered = open_storage(directory)

    def on_fatal(error: BaseException) -> None:
        raise error

    config = NodeConfig(
        group="queue",
        core=CoreConfig(id="node1"),
        voters=("node1",),
        snapshot_entries=NEVER,
        snapshot_bytes=NEVER,
        snapshot_work=NEVER,
    )
    node = RaftNode(
        config,
        machine=ReplicatedMachine(QueueMachine, begins=FLOOR),
        storage=storage,
        disk=DiskQueue(storage, on_fatal=on_fatal, on_full=lambda full: node.disk_full(full), on_batch=float),
        recovered=recovered,
        transport=SimpleNamespace(
            send=lambda message: False,
            flush=lambda: None,
            is_connected=lambda peer: False,
            known_by=lambda peer: None,
        ),
        clock_ms=now_ms,
        timing=UNTIMED,
        attach=lambda node: ServiceHooks(count_waiting=lambda: 0),
        on_fatal=on_fatal,
    )
    return node


async def wait_for(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(120):
        while not condition():  # noqa: ASYNC110  # The node has no events for these conditions.
            await asyncio.sleep(TICK_SECONDS)


async def longest_stall_ms(work: Coroutine[None, None, None]) -> float:
    """Runs `work` and returns the longest gap between two wake-ups of this task."""
    longest, before = 0.0, time.perf_counter()
    task = asyncio.create_task(work)
    while not task.done():
        await asyncio.sleep(TICK_SECONDS)
        now = time.perf_counter()
        longest, before = max(longest, now - before), now
    task.result()
    return longest * 1000


async def write(node: RaftNode) -> None:
    while True:
        await node.propose(encode_command(Enqueue("other", PAYLOAD)))
        await asyncio.sleep(WRITE_PAUSE_SECONDS)


async def snapshot(node: RaftNode) -> None:
    taken = node.snapshotter.taken
    node.snapshotter.interval = node.snapshotter.interval._replace(entries=1)
    await node.propose(encode_command(Enqueue("other", PAYLOAD)))
    node.snapshotter.interval = node.snapshotter.interval._replace(entries=NEVER)
    await wait_for(lambda: not node.snapshotter.taking)
    assert node.snapshotter.taken == taken + 1, "no snapshot was taken"


async def restore(node: RaftNode) -> None:
    """Restores the snapshot like a follower: frees the old state, and builds the new one on a thread."""
    installed = node.snapshotter.installed
    node.snapshotter.restore(node.core.log.snapshot)
    await wait_for(lambda: node.snapshotter.installed > installed)


async def measure(messages: int, directory: Path) -> int:
    node = open_replica(directory)
    node.start()
    freeze_garbage()
    await wait_for(lambda: node.core.state.role is Role.LEADER)
    batch = encode_command(EnqueueBatch((("default", PAYLOAD, 0, 0, 0),) * BATCH_MAX))
    for _ in range(messages // BATCH_MAX):
        assert (await node.propose(batch))["ok"]
    writer = asyncio.create_task(write(node))
    baseline = await longest_stall_ms(asyncio.sleep(3))
    taking = await longest_stall_ms(snapshot(node))
    writer.cancel()
    # Snapshot all applied entries, because a follower never restores a snapshot that is behind its own state.
    await wait_for(lambda: not len(node.proposals))
    await snapshot(node)
    restoring = await longest_stall_ms(restore(node))
    await node.stop()
    print(f"longest stall: {taking:.1f} ms taking, {restoring:.1f} ms restoring, {baseline:.1f} ms without either")
    return int(max(taking, restoring) >= STALL_MS_MAX)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=1_000_000)
    with tempfile.TemporaryDirectory(prefix="mufakat-bench-") as folder:
        sys.exit(run(measure(parser.parse_args().messages, Path(folder) / "queue")))
