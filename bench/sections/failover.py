"""Measures the time from a failure of the leader to the next write, as `make bench-busy` does."""

import signal
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from itertools import product

from bench.busy.clusters import Cluster, QueueCluster, etcd, mufakat
from bench.busy.situations import failover_seconds
from bench.results import Section
from bench.scenarios import ETCD, OURS
from mufakat_server.common.system.runtime import run

_SIGNALS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
_CLUSTERS: dict[str, Callable[[], AbstractContextManager[Cluster]]] = {
    f"{OURS} queue": partial(mufakat, kind=QueueCluster),
    f"{OURS} cache": mufakat,
    ETCD: etcd,
}


def measure(section: Section) -> None:
    """Adds a row for each failure and a column for each system, in milliseconds."""
    runs = section.effort.restarts
    for number, failure, name in product(range(1, runs + 1), _SIGNALS, _CLUSTERS):
        with _CLUSTERS[name]() as cluster:
            took_ms = 1000 * run(failover_seconds(cluster, _SIGNALS[failure]))
        section.add(failure, name, took_ms)
        print(f"  run {number} of {runs}: {name}, {failure}: {took_ms:.0f} ms", flush=True)
