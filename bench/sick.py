"""Measures writes through a healthy node while another node is sick, and compares a slow leader with etcd's.

    python -m bench.sick [--only leader] [--runs 1]      (`make bench-sick`)

Each run has a new cluster, whose nodes reach each other through a proxy. The exit status is 1 if Mufakat misses a
target: no write fails, and the latency is normal again within 10 s.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import aiohttp

from bench.busy.clusters import NODES, Cluster, EtcdCluster, MufakatCluster, QueueCluster
from bench.busy.writers import new_session, write
from bench.faults.delaying_proxy import HOST, DelayingProxy, Route
from bench.faults.slow_sync import set_sync
from bench.formats import table
from bench.nodes import Nodes
from bench.program import run_program
from bench.systems.etcd import Etcd, client_ports
from bench.systems.mufakat import free_addresses
from bench.systems.programs import Missing
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from mufakat_server.raft.transport.identity import NODE_HEADER

ROUND_TRIP_MS = 150
#: The target. The latency is measured for `WINDOW_SECONDS` before the fault, and again after this time.
RECOVERY_SECONDS_MAX = 10
WINDOW_SECONDS = 3
PAUSE_SECONDS = 0.02
CACHE_READERS = 2
#: A write is slow if it takes this much longer than the median before the fault.
MARGIN_MS = ROUND_TRIP_MS / 3
#: A second is abnormal if slow writes take this much of it. Less is the noise of the host.
SLOW_MS_MIN = 250
HEADINGS = ("fault", "writes", "before, ms", "10 s later, ms", "normal after, s", "slowest, ms", "failed")

#: A cluster, and the function that makes the node with a given number sick.
Setup = tuple[Cluster, Callable[[int], None]]


class Write(NamedTuple):
    #: Relative to the start of the fault.
    ended_s: float
    ms: float
    error: str = ""


class Recovery(NamedTuple):
    before_ms: float
    later_ms: float
    #: Infinite if the writes stay slow.
    normal_after_s: float
    slowest_ms: float
    failures: int

    @property
    def is_met(self) -> bool:
        return self.normal_after_s <= RECOVERY_SECONDS_MAX and not self.failures


class Situation(NamedTuple):
    fault: str
    writes: str
    start: Callable[[], AbstractContextManager[Setup]]
    of_leader: bool


@contextmanager
def mufakat(kind: type[MufakatCluster], *, hangs: bool = False) -> Iterator[Setup]:
    free = free_addresses(2 * NODES)
    routes = [
        Route(port + PEER_PORT_OFFSET, free[NODES + number][1], f"{NODE_HEADER}: node{number + 1}")
        for number, (_, port) in enumerate(free[:NODES])
    ]
    with TemporaryDirectory(prefix="mufakat-bench-") as home, DelayingProxy(routes).running() as proxy:
        files, prefixes = [Path(home, f"sync-ms-{number}") for number in range(NODES)], []
        for route, file in zip(routes, files, strict=True):
            set_sync(file, 0)
            slow_sync = (sys.executable, "-m", "bench.faults.slow_sync", str(file)) if hangs else ()
            prefixes.append(("env", f"MUFAKAT_PEER_PORT={route.real_port}", *slow_sync))

        def make_sick(number: int) -> None:
            if hangs:
                set_sync(files[number], inf)
            else:
                proxy.set_round_trip(number, ROUND_TRIP_MS)

        with Nodes(Path(home), free[:NODES], prefixes=prefixes, MUFAKAT_GROUPS=kind.group).running():
            yield kind(free[:NODES]), make_sick


@contextmanager
def etcd() -> Iterator[Setup]:
    advertised = [port for _, port in free_addresses(NODES)]
    routes = [
        Route(port, client + 1, f"X-PeerURLs: http://{HOST}:{port}")
        for port, client in zip(advertised, client_ports(NODES), strict=True)
    ]
    with DelayingProxy(routes).running() as proxy, Etcd().running(NODES, advertised) as addresses:
        yield EtcdCluster(sorted(addresses)), partial(proxy.set_round_trip, milliseconds=ROUND_TRIP_MS)


PARTS = {
    "leader": (
        Situation("slow leader", "Mufakat queue", partial(mufakat, QueueCluster), of_leader=True),
        Situation("slow leader", "Mufakat cache", partial(mufakat, MufakatCluster), of_leader=True),
        Situation("slow leader", EtcdCluster.name, etcd, of_leader=True),
    ),
    "follower": (Situation("slow follower", "Mufakat cache", partial(mufakat, MufakatCluster), of_leader=False),),
    "disk": (
        Situation("hung disk, follower", "Mufakat cache", partial(mufakat, MufakatCluster, hangs=True), False),
        Situation("hung disk, leader", "Mufakat cache", partial(mufakat, MufakatCluster, hangs=True), True),
    ),
}


def recovery_of(before: Sequence[Write], after: Sequence[Write]) -> Recovery:
    before_ms = median(each.ms for each in before)
    later_ms = median(each.ms for each in after if each.ended_s >= RECOVERY_SECONDS_MAX)
    slow, normal_after_s = [each for each in after if each.ms > before_ms + MARGIN_MS], 0.0
    for last in slow:
        if sum(each.ms for each in slow if 0 <= last.ended_s - each.ended_s < 1) >= SLOW_MS_MIN:
            normal_after_s = last.ended_s
    if later_ms > before_ms + MARGIN_MS:
        normal_after_s = inf
    failures = sum(bool(each.error) for each in (*before, *after))
    return Recovery(before_ms, later_ms, normal_after_s, max(each.ms for each in after), failures)


async def _keep_reading(cluster: Cluster, number: int) -> None:
    """Keeps a copy of the key in this node's cache. A write does not wait for a follower without a copy."""
    url = "http://{}:{}/cache/get".format(*cluster.addresses[number])
    async with new_session() as session:
        while True:
            with suppress(aiohttp.ClientError, TimeoutError):
                async with session.post(url, data=b'{"key":"key"}') as response:
                    await response.read()
            await asyncio.sleep(PAUSE_SECONDS)


async def _load(cluster: Cluster, seconds: float, *, writer: int, reader: int) -> list[Write]:
    readers = CACHE_READERS if cluster.write_path == MufakatCluster.write_path else 0
    async with asyncio.TaskGroup() as group:
        reading = [group.create_task(_keep_reading(cluster, reader)) for _ in range(readers)]
        writes = await _keep_writing(cluster, writer, seconds)
        for each in reading:
            each.cancel()
    return writes


async def _keep_writing(cluster: Cluster, number: int, seconds: float) -> list[Write]:
    writes: list[Write] = []
    start = time.monotonic()
    async with new_session() as session:
        while (began := time.monotonic()) < start + seconds:
            body = cluster.write_body(b"key", b"x" * 100)
            if error := await write(session, cluster, cluster.addresses[number], body):
                print(f"    {error}")
            ended = time.monotonic()
            writes.append(Write(ended - start, 1000 * (ended - began), error))
            await asyncio.sleep(PAUSE_SECONDS)
    return writes


def _measure(situation: Situation) -> Recovery:
    with situation.start() as (cluster, make_sick):
        cluster.share(b"key")
        healthy, follower, leader = sorted(range(NODES), key=lambda number: cluster.leads(cluster.addresses[number]))
        sick = leader if situation.of_leader else follower
        before = asyncio.run(_load(cluster, WINDOW_SECONDS, writer=healthy, reader=sick))
        make_sick(sick)
        after = asyncio.run(_load(cluster, RECOVERY_SECONDS_MAX + WINDOW_SECONDS, writer=healthy, reader=sick))
    found = recovery_of(before, after)
    print(f"  {situation.fault}, {situation.writes}: {'; '.join(_cells([found]))}", flush=True)
    return found


def _cells(runs: Sequence[Recovery]) -> Iterator[str]:
    for values, digits in zip(zip(*runs, strict=True), (1, 1, 1, 0, 0), strict=True):
        ends = ("stays slow" if each == inf else f"{each:,.{digits}f}" for each in (min(values), max(values)))
        yield " to ".join(dict.fromkeys(ends))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.sick", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=PARTS, action="append", help="measure only this fault; repeatable")
    parser.add_argument("--runs", type=int, default=1, help="runs per row [%(default)s]")
    options = parser.parse_args()
    if options.runs <= 0:
        parser.error("--runs must be above 0")
    situations = [each for name in options.only or PARTS for each in PARTS[name]]
    print(f"Measuring: {'; '.join(HEADINGS[2:])}.", flush=True)
    try:
        results = {each: [_measure(each) for _ in range(options.runs)] for each in situations}
    except Missing as error:
        parser.exit(1, f"{error}\n")
    print("\n" + table(HEADINGS, [[each.fault, each.writes, *_cells(runs)] for each, runs in results.items()]))
    missed = [each for each in situations if each.start is not etcd and not all(run.is_met for run in results[each])]
    for each in missed:
        print(f"Target missed: {each.fault}, {each.writes}.")
    return 1 if missed else 0


if __name__ == "__main__":
    run_program(main)
