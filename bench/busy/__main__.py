"""Compares Mufakat with etcd under pauses, overload and failures of the leader, and while idle.

    python -m bench.busy [--only pauses] [--runs 5] [--seconds 24]      (`make bench-busy`)

Each run has a new cluster. The exit status is 1 if Mufakat misses a target.
"""

import argparse
import os
import signal
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from statistics import median
from typing import NamedTuple

from bench.busy import situations
from bench.busy.clusters import Cluster, EtcdCluster, MufakatCluster, QueueCluster, SharingCluster, etcd, mufakat
from bench.busy.writers import Outcome
from bench.program import run_program
from bench.systems.programs import Missing
from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.common.system.runtime import run

#: Targets: the idle CPU time relative to etcd, and the time to the next write after the leader is killed or frozen.
IDLE_RATIO_MAX = 1.5
KILLED_MEDIAN_MS_MAX = 100
FROZEN_MS_MAX = 1_500
#: The cache cannot know that a node is dead, so it also waits until that node's read lease has ended.
CACHE_KILLED_MEDIAN_MS_MAX = 350

Start = Callable[[], AbstractContextManager[Cluster]]
Situation = Callable[[Cluster, float], Coroutine[None, None, Outcome]]


class Row(NamedTuple):
    situation: str
    ours: str
    theirs: str
    is_met: bool


def _alternate[Result](
    title: str, runs: int, measure: Callable[[Cluster], Result], *starts: Start
) -> list[list[Result]]:
    """Returns the results of each kind of cluster."""
    print(f"Measuring: {title}.", flush=True)
    results: list[list[Result]] = [[] for _ in starts]
    for number in range(1, runs + 1):
        for found, start in zip(results, starts, strict=True):
            with start() as cluster:
                found.append(measure(cluster))
            print(f"  {number}/{runs} {cluster.name} {cluster.write_path}: {found[-1]}", flush=True)
    return results


def _range(values: Sequence[float], digits: int = 0) -> str:
    return " to ".join(dict.fromkeys(f"{each:,.{digits}f}" for each in (min(values), max(values))))


def _stability(title: str, situation: Situation, runs: int, seconds: float) -> Iterator[Row]:
    def measure(cluster: Cluster) -> Outcome:
        time.sleep(situations.SETTLE_SECONDS)
        terms = cluster.terms()
        outcome = run(situation(cluster, seconds))
        outcome.elections = cluster.terms() - terms
        return outcome

    def cell(outcomes: list[Outcome]) -> str:
        elections, failed = [each.elections for each in outcomes], [each.tally.failures for each in outcomes]
        slowest_s = max(each.tally.slowest_s for each in outcomes)
        return f"{_range(elections)} elections, {_range(failed)} failed writes, slowest {slowest_s:.1f} s"

    ours, theirs = _alternate(title, runs, measure, mufakat, etcd)
    yield Row(title, cell(ours), cell(theirs), not any(each.elections or each.tally.failures for each in ours))


def _times(times_ms: list[int]) -> str:
    return f"median {median(times_ms):,.0f} ({_range(times_ms)})"


def _failover(sent: signal.Signals, runs: int, _: float) -> Iterator[Row]:
    def measure(cluster: Cluster, *, of_leader: bool = True) -> int:
        return round(1000 * run(situations.failover_seconds(cluster, sent, of_leader=of_leader)))

    def row(title: str, ours: list[int], theirs: str, median_ms_max: int) -> Row:
        is_met = median(ours) <= median_ms_max if sent is signal.SIGKILL else max(ours) <= FROZEN_MS_MAX
        return Row(title, _times(ours), theirs, is_met)

    title = f"ms from {sent.name} of the leader to the next write"
    queue, cache, theirs = _alternate(title, runs, measure, partial(mufakat, kind=QueueCluster), mufakat, etcd)
    yield row(f"{title}, queue", queue, _times(theirs), KILLED_MEDIAN_MS_MAX)
    yield row(f"{title}, cache", cache, _times(theirs), CACHE_KILLED_MEDIAN_MS_MAX)
    title = f"ms from {sent.name} of a follower to the next write of a cache key that it holds"
    (cache,) = _alternate(title, runs, partial(measure, of_leader=False), mufakat)
    yield row(title, cache, "-", CACHE_KILLED_MEDIAN_MS_MAX)


def _killed_sharer(runs: int, _: float) -> Iterator[Row]:
    def measure(cluster: Cluster, *, of_leader: bool) -> int:
        return round(1000 * run(situations.failover_with_readers(cluster, of_leader=of_leader)))

    start = partial(mufakat, kind=SharingCluster)
    for node, of_leader in (("the leader", True), ("a follower", False)):
        title = f"ms from SIGKILL of {node} to the next cache write, while all nodes are sharers"
        (ours,) = _alternate(title, runs, partial(measure, of_leader=of_leader), start)
        yield Row(title, _times(ours), "-", median(ours) <= CACHE_KILLED_MEDIAN_MS_MAX)


def _idle(_: int, seconds: float) -> Iterator[Row]:
    print("Measuring: idle nodes.", flush=True)
    with ExitStack() as stack:
        clusters = {group: stack.enter_context(mufakat(group)) for group in GROUPS}
        percents = situations.idle_percents({**clusters, "etcd": stack.enter_context(etcd())}, seconds)
    theirs = percents.pop("etcd")
    for group, ours in percents.items():
        # The lists are sorted, so this compares leader with leader, and follower with follower.
        ratio = max(our / their for our, their in zip(ours, theirs, strict=True))
        cell = f"{_range(ours, 2)} %, at most {ratio:.2f} times etcd's"
        yield Row(f"idle, CPU time of a {group} node", cell, f"{_range(theirs, 2)} %", ratio <= IDLE_RATIO_MAX)


PARTS: dict[str, Callable[[int, float], Iterator[Row]]] = {
    "pauses": partial(_stability, "the leader is paused for 300 ms every 2 s", situations.with_paused_leader),
    "loops": partial(_stability, "40 busy loops on 2 processors, values of 200 kB", situations.with_busy_loops),
    "idle": _idle,
    "killed": partial(_failover, signal.SIGKILL),
    "sharers": _killed_sharer,
    "frozen": partial(_failover, signal.SIGSTOP),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.busy", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=PARTS, action="append", help="measure only this situation; repeatable")
    parser.add_argument("--runs", type=int, default=5, help="runs per system and situation [%(default)s]")
    parser.add_argument("--seconds", type=float, default=24, help="duration of a run [%(default)s]")
    options = parser.parse_args()
    if options.runs <= 0 or options.seconds <= 0:
        parser.error("--runs and --seconds must be above 0")
    # Child processes inherit this, so the busy loops compete with the nodes on a large host too.
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[: situations.PROCESSORS])
    try:
        rows = [row for name in options.only or PARTS for row in PARTS[name](options.runs, options.seconds)]
    except Missing as error:
        parser.exit(1, f"{error}\n")
    print(f"\n| situation | {MufakatCluster.name} | {EtcdCluster.name} |\n|---|---|---|")
    for row in rows:
        print(f"| {row.situation} | {row.ours}{'' if row.is_met else ' (target missed)'} | {row.theirs} |")
    return 0 if all(row.is_met for row in rows) else 1


if __name__ == "__main__":
    run_program(main)
