"""The faults and measurements of `make bench-busy`."""

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import ExitStack

from bench.busy.clusters import Cluster, process_at
from bench.busy.writers import DEADLINE_SECONDS, Outcome, keep_writing, new_session, write
from bench.cpu_time import seconds_used

PAUSE_SECONDS, PAUSE_EVERY_SECONDS = 0.3, 2.0
BUSY_LOOPS, PROCESSORS = 40, 2
LARGE_BYTES = 200_000
#: A new cluster gets this long to finish its first housekeeping, such as raising the log version.
SETTLE_SECONDS = 3
#: During a failover, a new write starts at this interval, because an earlier write may wait for the old leader.
ATTEMPT_SECONDS = 0.01

#: Spins only while the benchmark's process exists, so no loop survives it.
_BUSY_LOOP = ("sh", "-c", "while kill -0 $PPID; do :; done")


async def with_paused_leader(cluster: Cluster, seconds: float) -> Outcome:
    processes = {address: process_at(address) for address in cluster.addresses}
    assert cluster.leader() is not None
    writing = asyncio.create_task(keep_writing(cluster, seconds))
    while not (await asyncio.wait([writing], timeout=PAUSE_EVERY_SECONDS - PAUSE_SECONDS))[0]:
        if (leader := await asyncio.to_thread(cluster.leader)) is not None:
            os.kill(processes[leader], signal.SIGSTOP)
            await asyncio.sleep(PAUSE_SECONDS)
            os.kill(processes[leader], signal.SIGCONT)
    return writing.result()


async def with_busy_loops(cluster: Cluster, seconds: float) -> Outcome:
    with ExitStack() as stack:
        for _ in range(BUSY_LOOPS):
            stack.callback(stack.enter_context(subprocess.Popen(_BUSY_LOOP)).kill)  # noqa: ASYNC220 - no other task
        return await keep_writing(cluster, seconds, LARGE_BYTES)


async def failover_seconds(cluster: Cluster, sent: signal.Signals, *, of_leader: bool = True) -> float:
    """Sends the signal to the leader or to a follower. Returns the time until a write through another follower
    succeeds. In a cache, all nodes hold the key of that write."""
    await keep_writing(cluster, SETTLE_SECONDS)
    leader = cluster.leader()
    assert leader is not None
    other, follower = (each for each in cluster.addresses if each != leader)
    process = process_at(leader if of_leader else follower)
    cluster.share(b"key")
    written_s: list[float] = []

    async def attempt() -> None:
        async with new_session() as session:
            if not await write(session, cluster, other, cluster.write_body(b"key", b"x")):
                written_s.append(time.monotonic())

    began_s = time.monotonic()
    os.kill(process, sent)
    async with asyncio.timeout(DEADLINE_SECONDS), asyncio.TaskGroup() as tasks:
        attempts = []
        while not written_s:
            attempts.append(tasks.create_task(attempt()))
            await asyncio.sleep(ATTEMPT_SECONDS)
        for each in attempts:
            each.cancel()
    return written_s[0] - began_s


def idle_percents(clusters: Mapping[str, Cluster], seconds: float) -> dict[str, list[float]]:
    """Returns the CPU time of each node in percent of a processor, in ascending order. All run at the same time."""
    processes = {name: [*map(process_at, cluster.addresses)] for name, cluster in clusters.items()}
    time.sleep(SETTLE_SECONDS)
    before = {each: seconds_used([each]) for ids in processes.values() for each in ids}
    time.sleep(seconds)
    percents = {each: 100 * (seconds_used([each]) - used) / seconds for each, used in before.items()}
    return {name: sorted(percents[each] for each in ids) for name, ids in processes.items()}
