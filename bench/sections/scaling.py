"""Measures how the rates change with the number of nodes and with the topology.

Nodes that share a few processors take CPU time from each other, so a larger cluster would look slower. Each node
therefore gets the same small CPU quota, which stands for a machine of its own.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path

from bench.measure import measure_native
from bench.results import Point, Section
from bench.scenarios import ALL_SERVICES, CPU_QUOTA, SCALING_SETUPS, SCALING_USERS, SCALING_WORKS, Case, scaling_case
from bench.sections.load import in_rounds
from bench.systems import LOCK_CYCLE, SEND, WRITE
from bench.systems.mufakat import ALL_GROUPS, GROUPS, Mufakat
from bench.systems.programs import Missing
from bench.users import Address

#: The name of a Raft group -> the addresses of its nodes.
Cluster = Mapping[str, Sequence[Address]]

_PARTS = (WRITE, LOCK_CYCLE, SEND)
_CONTROL_GROUPS = Path("/sys/fs/cgroup")
#: With the usual 100 ms, a small quota would stop a node for longer than a heartbeat.
_PERIOD_US = 20_000


def measure(section: Section) -> None:
    in_rounds(section, section.effort.restarts, list(SCALING_SETUPS), partial(_measure_setup, section))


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
                stack.enter_context(_limited(process.pid, CPU_QUOTA))
        yield cluster


@contextmanager
def _limited(process: int, processors: float) -> Iterator[None]:
    """Gives a process its own control group with this quota. Raises `Missing` if the user may not create one."""
    is_version_2 = (_CONTROL_GROUPS / "cgroup.controllers").exists()
    top = _CONTROL_GROUPS if is_version_2 else _CONTROL_GROUPS / "cpu"
    group, quota_us = top / f"mufakat-bench-{os.getpid()}-{process}", round(processors * _PERIOD_US)
    settings = (
        {"cpu.max": f"{quota_us} {_PERIOD_US}"}
        if is_version_2
        else {"cpu.cfs_period_us": _PERIOD_US, "cpu.cfs_quota_us": quota_us}
    )
    try:
        group.mkdir()
    except OSError as error:
        raise Missing(f"a CPU quota needs root, and write access to {top}: {error}") from error
    try:
        for name, value in {**settings, "cgroup.procs": process}.items():
            (group / name).write_text(str(value))
        yield
    finally:
        # Only an empty group can be removed.
        with suppress(ProcessLookupError):
            (top / "cgroup.procs").write_text(str(process))
        group.rmdir()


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
