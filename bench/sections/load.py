"""Measures throughput, latency and CPU time, for Mufakat and for the other systems.

In each round, the systems run one after another, each as a new cluster that has the host to itself. The order is
reversed every round, so a drift of the host affects all systems.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from subprocess import SubprocessError
from typing import cast

from bench.checkout import HERE
from bench.measure import measure as measure_case
from bench.results import Section
from bench.scenarios import FIXED_RATES, OURS, PEER_CASES, SCENARIOS, SUSTAINED, Case, of_peer
from bench.systems import QUEUE_BATCH, REDIS_FEW_WRITES, SEND, SHARED_WORKS, Adapter, System
from bench.systems.etcd import Etcd
from bench.systems.mufakat import Mufakat
from bench.systems.nats import Nats
from bench.systems.programs import Missing
from bench.systems.rabbitmq import RabbitMQ
from bench.systems.redis import Redis
from bench.users import Refused
from mufakat_server.common.system.runtime import run

SYSTEMS: dict[str, System] = {
    each.name: each
    for each in (Mufakat(), Etcd(), Nats(), Redis(replicated=False), Redis(replicated=True), RabbitMQ())
}
#: The errors of a system that does not start or stops working.
FAILURES = (Missing, Refused, OSError, SubprocessError)
#: With more than one user, the Python generator would limit the other systems, so the docs omit those figures.
CASES = [*SCENARIOS["users"].cases, *(case for case in SCENARIOS["others"].cases if case.users == 1)]


def with_peers(cases: Iterable[Case]) -> list[Case]:
    return [each for case in cases for each in (case, of_peer(case))]


def _cluster_name(case: Case) -> str:
    """A load on the shared keys gets its own cluster, because its data and cached copies would affect other loads."""
    return f"{case.system} ({case.work})" if case.work in SHARED_WORKS else case.system


def by_cluster(cases: Iterable[Case]) -> list[list[Case]]:
    """Groups the cases that can share a cluster. Omits duplicates, and operations that a system does not have."""
    clusters: dict[str, list[Case]] = {}
    for case in dict.fromkeys(cases):
        if case.is_native or case.work in cast(Adapter, SYSTEMS[case.system]).works:
            clusters.setdefault(_cluster_name(case), []).append(case)

    def data_left(case: Case) -> tuple[bool, int]:
        return case.work in (SEND, QUEUE_BATCH) and not case.rate, case.value_bytes

    # The cases that leave much data behind run last.
    return [sorted(each, key=data_left) for each in clusters.values()]


def measure(section: Section, cases: Sequence[Case] = CASES) -> None:
    _measure(section, cases, section.effort.rounds, section.effort.seconds)


def measure_peers(
    section: Section, cases: Iterable[Case] = (*PEER_CASES, *FIXED_RATES), checkout: Path = HERE
) -> None:
    _measure(section, with_peers(cases), section.effort.rounds, section.effort.native_seconds, checkout)


def measure_sustained(section: Section) -> None:
    _measure(section, with_peers(SUSTAINED), section.effort.restarts, section.effort.sustained_seconds)


def _measure(section: Section, all_cases: Iterable[Case], rounds: int, seconds: float, checkout: Path = HERE) -> None:
    clusters = {_cluster_name(cases[0]): cases for cases in by_cluster(all_cases)}

    async def measure_cluster(cases: list[Case]) -> None:
        first, ours = cases[0], Mufakat(checkout)
        system = ours if first.system == OURS else SYSTEMS[first.system]
        running = ours.running_as_redis if system is ours and first.work == REDIS_FEW_WRITES else system.running
        with running(first.nodes) as addresses:
            for case in cases:
                section.points.append(await measure_case(system, addresses, case, seconds))

    in_rounds(section, rounds, list(clusters), lambda name: run(measure_cluster(clusters[name])))


def in_rounds(section: Section, rounds: int, names: Sequence[str], measure_one: Callable[[str], object]) -> None:
    """Measures each named cluster once per round. Records a failure as a problem, and continues with the next."""
    for number in range(rounds):
        for name in reversed(names) if number % 2 else names:
            title = f"round {number + 1} of {rounds}: {name}"
            print(f"  {title}", flush=True)
            try:
                measure_one(name)
            except FAILURES as error:
                section.problems.append(f"{title}: {error}")
                print(f"  failed: {error}", flush=True)
