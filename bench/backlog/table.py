"""Measures the memory, the disk writes and the slowest send of three queue nodes with a backlog."""

import asyncio
import time
from collections.abc import Callable

from bench.backlog.clusters import queue_nodes, start, statuses
from bench.backlog.figures import Figures, listed, say
from bench.backlog.probes import MIB, anonymous_mib, device_bytes_written, memory_peaks
from bench.backlog.traffic import PAYLOAD_BYTES, Traffic, cycle, fill
from bench.nodes import Nodes
from bench.operating import STEP_SECONDS_MAX, wait_idle
from mufakat_server.common.system.runtime import run

MESSAGES = 94_000
MEMORY_MIB_MAX = 350
WRITES_PER_BYTE_MAX = 4
SEND_SECONDS_MAX = 0.5
#: The other traffic lasts until each node has taken this many snapshots.
SNAPSHOTS = 4
_CYCLE_CLIENTS = 16


def measure(figures: Figures, mib: int | None) -> None:
    messages = mib * MIB // PAYLOAD_BYTES if mib else MESSAGES
    with queue_nodes() as nodes:
        start(nodes)
        say(f"Disk writes are those of the whole block device of {nodes.home}, divided by the three nodes.")
        with memory_peaks(lambda: nodes.processes) as peaks:
            _phase(figures, nodes, "filling", lambda: run(fill(nodes.addresses, messages, clients=8, batch=10)))
            _phase(figures, nodes, "other traffic", lambda: run(_other_traffic(nodes)))
        figures.at_most("memory of each node (RssAnon), peak", peaks, MEMORY_MIB_MAX, "MiB")
        figures.at_most("memory of each node, at the end", anonymous_mib(nodes.processes), MEMORY_MIB_MAX, "MiB")


def _phase(figures: Figures, nodes: Nodes, name: str, load: Callable[[], Traffic]) -> None:
    before, began = device_bytes_written(nodes.home), time.monotonic()
    traffic = load()
    figures.note(f"{name}: messages", f"{traffic.sent:,} in {time.monotonic() - began:.1f} s")
    # A snapshot that the load has started belongs to its cost.
    wait_idle(nodes)
    after, what = device_bytes_written(nodes.home), f"{name}: disk bytes written per payload byte and node"
    if before is None or after is None or after == before:
        reason = f"impossible: no block device counts the writes to {nodes.home.parent}; set TMPDIR to a local disk"
        figures.check(what, reason, f"at most {WRITES_PER_BYTE_MAX}", is_reached=False)
    else:
        written = (after - before) / len(nodes.ids)
        figures.at_most(what, [written / (traffic.sent * PAYLOAD_BYTES)], WRITES_PER_BYTE_MAX)
    figures.at_most(f"{name}: slowest send, with its retries", [traffic.slowest_send_s], SEND_SECONDS_MAX, "s")
    figures.note(f"{name}: rejected or failed requests, all retried", traffic.shown_failures())
    figures.note(f"{name}: memory of each node afterwards", listed(anonymous_mib(nodes.processes), "MiB"))


async def _other_traffic(nodes: Nodes) -> Traffic:
    say(f"{_CYCLE_CLIENTS} HTTP clients send, receive and acknowledge single messages of 10 kB in another queue.")
    async with asyncio.timeout(STEP_SECONDS_MAX):
        snapshots = asyncio.create_task(_wait_snapshots(nodes))
        traffic = await cycle(nodes.addresses, _CYCLE_CLIENTS, snapshots)
        await snapshots
    return traffic


async def _wait_snapshots(nodes: Nodes) -> None:
    seen: list[set[int]] = [set() for _ in nodes.ids]
    taken = 0
    while taken < SNAPSHOTS:
        for indexes, status in zip(seen, await asyncio.to_thread(statuses, nodes), strict=True):
            indexes.add(status["snapshot_index"])
        if (fewest := min(map(len, seen)) - 1) > taken:
            taken = fewest
            say(f"  {taken} of {SNAPSHOTS} snapshots")
        await asyncio.sleep(0.2)
