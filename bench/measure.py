"""Measures one case of a scenario against a running system, or against two systems alternately."""

import asyncio
import math
from collections.abc import Sequence
from functools import partial
from typing import cast

from bench import native
from bench.cpu_time import listeners, seconds_used
from bench.results import Point
from bench.scenarios import OURS, Case
from bench.systems import KEYS, READ, REDIS_FEW_WRITES, WRITE, Adapter, System
from bench.systems.mufakat import leader_first, snapshot_index
from bench.users import Address, Refused, connected, do_work
from mufakat_server.raft.requests.flow_control import ACTIVITY_SECONDS

#: Length of the warm-up, as a fraction of the measurement time.
WARM_UP = 0.25
#: A node throttles a stream in favour of the previous run's client, until it has forgotten that client.
NATIVE_WARM_UP_SECONDS = ACTIVITY_SECONDS

#: A running system and the addresses of its nodes.
Side = tuple[System, Sequence[Address]]


async def measure(system: System, addresses: Sequence[Address], case: Case, seconds: float) -> Point:
    """Warms up the system, runs the case and returns the measurement. Raises `Refused` if no operation succeeded."""
    if case.is_native:
        # A blocked event loop would not notice Ctrl-C.
        return await asyncio.to_thread(measure_native, addresses, case, seconds)
    if case.system == OURS:
        # The leader may have changed since the last case.
        addresses = leader_first(addresses, case.work)
    adapter, value = cast(Adapter, system), b"v" * case.value_bytes
    work = partial(adapter.works[case.work], value)
    processes, leader = listeners(addresses), listeners(addresses[:1])
    async with connected(addresses, adapter, case.users) as users:
        if case.work == READ:
            for _ in range(math.ceil(KEYS / case.users)):
                await do_work(users, partial(adapter.works[WRITE], value))
        await do_work(users, work, seconds * WARM_UP)
        used, used_by_leader = seconds_used(processes), seconds_used(leader)
        seen = await do_work(users, work, seconds)
        used, used_by_leader = seconds_used(processes) - used, seconds_used(leader) - used_by_leader
    _check(case, seen.successes, seen.failures, seen.commonest_error() if seen.failures else "")
    return Point(
        case=case,
        per_second=seen.per_second,
        p50=seen.percentile(0.5),
        p99=seen.percentile(0.99),
        failures=seen.failures,
        processor_us=used / seen.successes * 1e6,
        leader_us=used_by_leader / seen.successes * 1e6,
    )


def measure_native(addresses: Sequence[Address], case: Case, seconds: float) -> Point:
    """Like `measure`, but blocks while the Go generator runs."""
    processes = listeners(addresses)
    used: list[float] = []
    snapshots: set[int] = set()

    def observe() -> None:
        used.append(seconds_used(processes))
        # A Redis port does not serve the status.
        if case.system == OURS and case.work != REDIS_FEW_WRITES:
            snapshots.add(snapshot_index(addresses[0], case.work))

    seen = native.generate(addresses, case, NATIVE_WARM_UP_SECONDS, seconds, observe)
    _check(case, seen.successes, seen.failures, seen.last_error)
    return Point(
        case=case,
        per_second=seen.per_second,
        p50=seen.p50,
        p99=seen.p99,
        slowest=seen.slowest,
        failures=seen.failures,
        processor_us=(used[-1] - used[0]) / seen.successes * 1e6,
        snapshots=max(0, len(snapshots) - 1),
    )


async def alternate(ours: Side, theirs: Side, case: Case, rounds: int, seconds: float) -> list[tuple[Point, Point]]:
    """Returns (our point, their point) for each round. The order changes every round, so drift affects both sides."""
    pairs = []
    for number in range(rounds):
        first, second = (theirs, ours) if number % 2 else (ours, theirs)
        points = (await measure(*first, case, seconds), await measure(*second, case, seconds))
        pairs.append(points[::-1] if number % 2 else points)
    return pairs


def _check(case: Case, successes: int, failures: int, error: str) -> None:
    if not successes:
        raise Refused(f"No {case.work} succeeded on {case.system}: {error}")
    if failures:
        print(f"{failures:,} operations failed in {case}: {error}")
