"""Measures throughput, latency and CPU time with the load generator, for Mufakat and for the other systems.

In each round, the systems run one after another, each as a new cluster that has the host to itself. The order is
reversed every round, so a drift of the host affects all systems.
"""

from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import replace
from subprocess import SubprocessError

from bench.fill import fill
from bench.measure import measure as measure_case
from bench.results import Point, Section
from bench.scenarios import REPORTED, Case
from bench.systems import QUEUE_BATCH, System
from bench.systems.etcd import Etcd
from bench.systems.mufakat import Mufakat
from bench.systems.programs import Missing
from bench.systems.rabbitmq import RabbitMQ
from bench.systems.redis import Redis
from bench.users import Refused
from mufakat_server.common.system.runtime import run

SYSTEMS: dict[str, System] = {
    each.name: each for each in (Mufakat(), Etcd(), Redis(replicated=False), Redis(replicated=True), RabbitMQ())
}
#: The errors of a system that does not start or stops working.
FAILURES = (Missing, Refused, OSError, SubprocessError)
CASES = [case for scenario in REPORTED.values() for case in scenario.cases]


def by_cluster(cases: Iterable[Case]) -> list[list[Case]]:
    """Groups the cases that can share a cluster. Omits duplicates, and operations that a system does not have."""
    clusters: dict[object, list[Case]] = {}
    for case in dict.fromkeys(cases):
        if case.work in SYSTEMS[case.system].works:
            # Preloaded data must not slow other operations.
            clusters.setdefault((case.system, case.nodes, case.state and case.work), []).append(case)
    # Large values and batches leave much data behind, so they run last.
    return [sorted(each, key=lambda case: (case.work == QUEUE_BATCH, case.value_bytes)) for each in clusters.values()]


def measure(section: Section, cases: Sequence[Case] = CASES) -> None:
    """Records a failure of one system as a problem, and continues with the next system."""
    run(_measure(section, by_cluster(cases)))


async def _measure(section: Section, clusters: Sequence[Sequence[Case]]) -> int:
    rounds = section.effort.rounds
    for number in range(rounds):
        for cases in reversed(clusters) if number % 2 else clusters:
            title = f"round {number + 1} of {rounds}: {cases[0].system}, cluster of {cases[0].nodes}"
            print(f"  {title}, {len(cases)} cases", flush=True)
            try:
                async for point in _points(cases, section.effort.seconds):
                    section.points.append(point)
            except FAILURES as error:
                section.problems.append(f"{title}: {error}")
                print(f"  failed: {error}", flush=True)
    return 0


async def _points(cases: Sequence[Case], seconds: float) -> AsyncIterator[Point]:
    system, held = SYSTEMS[cases[0].system], 0
    with system.running(cases[0].nodes) as addresses:
        for case in cases:
            if case.state:
                held = await fill(addresses, case, held)
            yield await measure_case(system, addresses, replace(case, state=held), seconds)
