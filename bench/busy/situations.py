"""The faults and measurements of `make bench-busy`."""

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress

import aiohttp

from bench.busy.clusters import Cluster, process_at
from bench.busy.writers import DEADLINE_SECONDS, Outcome, keep_writing, new_session, write
from bench.cpu_time import seconds_used
from bench.users import Address

PAUSE_SECONDS, PAUSE_EVERY_SECONDS = 0.3, 2.0
BUSY_LOOPS, PROCESSORS = 40, 2
LARGE_BYTES = 200_000
#: A new cluster gets this long to finish its first housekeeping, such as raising the log version.
SETTLE_SECONDS = 3
#: During a failover, a new write starts at this interval, because an earlier write may wait for the old leader.
ATTEMPT_SECONDS = 0.01
#: Readers per node, and the interval of each. That is up to 400 reads per second, twice what makes a node a sharer.
READERS, READ_SECONDS = 16, 0.04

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


async def failover_with_readers(cluster: Cluster, *, of_leader: bool) -> float:
    """Measures a kill like `failover_seconds`, while clients keep reading a missing key at every node."""

    async def keep_reading(address: Address) -> None:
        url = "http://{}:{}/cache/get".format(*address)
        while True:
            next_s = time.monotonic() + READ_SECONDS
            with suppress(aiohttp.ClientError):
                async with session.post(url, data=b'{"key":"missing"}') as response:
                    await response.read()
            await asyncio.sleep(next_s - time.monotonic())

    async with new_session() as session, asyncio.TaskGroup() as tasks:
        readers = [tasks.create_task(keep_reading(each)) for each in cluster.addresses for _ in range(READERS)]
        seconds = await failover_seconds(cluster, signal.SIGKILL, of_leader=of_leader)
        for each in readers:
            each.cancel()
    return seconds


def idle_percents(clusters: Mapping[str, Cluster], seconds: float) -> dict[str, list[float]]:
    """Returns the CPU time of each node in percent of a processor, in ascending order. All run at the same time."""
    processes = {name: [*map(process_at, cluster.addresses)] for name, cluster in clusters.items()}
    time.sleep(SETTLE_SECONDS)
    before = {each: seconds_used([each]) for ids in processes.values() for each in ids}
    time.sleep(seconds)
    percents = {each: 100 * (seconds_used([each]) - used) / seconds for each, used in before.items()}
    return {name: sorted(percents[each] for each in ids) for name, ids in processes.items()}
