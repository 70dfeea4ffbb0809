"""Measures how the rates change with the number of nodes and with the topology.

Nodes that share a few processors take CPU time from each other, so a larger cluster would look slower. Each node
therefore gets the same small CPU quota, which stands for a machine of its own.
"""

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import product

from bench.cpu_quota import limited
from bench.measure import measure_native
from bench.results import Point, Section
from bench.scenarios import ALL_SERVICES, CPU_QUOTA, SCALING_SETUPS, SCALING_USERS, SCALING_WORKS, Case, scaling_case
from bench.sections.load import FAILURES
from bench.systems import LOCK_CYCLE, SEND, WRITE
from bench.systems.mufakat import ALL_GROUPS, GROUPS, Mufakat
from bench.users import Address

#: The name of a Raft group -> the addresses of its nodes.
Cluster = Mapping[str, Sequence[Address]]

_PARTS = (WRITE, LOCK_CYCLE, SEND)


def measure(section: Section) -> None:
    rounds, setups = section.effort.restarts, list(SCALING_SETUPS)
    for number in range(rounds):
        for setup in reversed(setups) if number % 2 else setups:
            title = f"round {number + 1} of {rounds}: {setup}"
            print(f"  {title}", flush=True)
            try:
                _measure_setup(section, setup)
            except FAILURES as error:
                section.problems.append(f"{title}: {error}")
                print(f"  failed: {error}", flush=True)


def _measure_setup(section: Section, setup: str) -> None:
    with _running(*SCALING_SETUPS[setup]) as cluster:
        for work, users in product(SCALING_WORKS, SCALING_USERS):
            # An operation of so many users can take a second.
            seconds = section.effort.native_seconds * (2 if users == SCALING_USERS[-1] else 1)
            section.points.append(_measure(cluster, scaling_case(setup, work, users), seconds))


@contextmanager
def _running(count: int, is_separated: bool) -> Iterator[Cluster]:
    with ExitStack() as stack:
        cluster: dict[str, Sequence[Address]] = {}
        for groups in [(group,) for group in ALL_GROUPS] if is_separated else [ALL_GROUPS]:
            nodes = stack.enter_context(Mufakat().started(count, groups))
            cluster |= dict.fromkeys(groups, nodes.addresses)
            for process in nodes.processes:
                stack.enter_context(limited(process.pid, CPU_QUOTA))
        yield cluster


def _measure(cluster: Cluster, case: Case, seconds: float) -> Point:
    if case.work != ALL_SERVICES:
        return measure_native(cluster[GROUPS[case.work]], case, seconds)

    def measure_part(position: int) -> Point:
        users = len(range(position, case.users, len(_PARTS)))
        return _measure(cluster, replace(case, work=_PARTS[position], users=users), seconds)

    with ThreadPoolExecutor(len(_PARTS)) as threads:
        parts = list(threads.map(measure_part, range(len(_PARTS))))
    return Point(
        case=case,
        per_second=sum(part.per_second for part in parts),
        # The latencies are those of the slowest service.
        p50=max(part.p50 for part in parts),
        p99=max(part.p99 for part in parts),
        failures=sum(part.failures for part in parts),
    )
