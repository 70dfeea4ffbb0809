"""Measures one case of a scenario against a running system, or against two systems alternately."""

import math
from collections.abc import Sequence
from functools import partial

from bench.cpu_time import listeners, seconds_used
from bench.results import Point
from bench.scenarios import Case
from bench.systems import KEYS, READ, WRITE, System, stream
from bench.systems.mufakat import Mufakat, leader_first
from bench.users import Address, Refused, connected, do_work

#: Length of the warm-up, as a fraction of the measurement time.
WARM_UP = 0.25

#: A running system and the addresses of its nodes.
Side = tuple[System, Sequence[Address]]


async def measure(system: System, addresses: Sequence[Address], case: Case, seconds: float) -> Point:
    """Warms up the system, runs the case and returns the measurement. Raises `Refused` if no operation succeeded."""
    if isinstance(system, Mufakat):
        # The leader may have changed since the last case.
        addresses = leader_first(addresses, case.work)
    asked = addresses[:1] if case.spread == "leader" else addresses
    if case.way == "stream":
        works, connecting = stream.WORKS, stream.connected(asked, case.users)
    else:
        works, connecting = system.works, connected(asked, system, case.users)
    value = b"v" * case.value_bytes
    work = partial(works[case.work], value)
    processes, leader = listeners(addresses), listeners(addresses[:1])
    async with connecting as users:
        if case.work == READ:
            for _ in range(math.ceil(KEYS / case.users)):
                await do_work(users, partial(works[WRITE], value))
        await do_work(users, work, seconds * WARM_UP)
        used, used_by_leader = seconds_used(processes), seconds_used(leader)
        seen = await do_work(users, work, seconds)
        used, used_by_leader = seconds_used(processes) - used, seconds_used(leader) - used_by_leader
    if not seen.successes:
        raise Refused(f"No {case.work} succeeded on {system.name}: {seen.commonest_error()}")
    if seen.failures:
        print(f"{seen.failures:,} operations failed in {case}: {seen.commonest_error()}")
    return Point(
        case=case,
        per_second=seen.per_second,
        p50=seen.percentile(0.5),
        p99=seen.percentile(0.99),
        failures=seen.failures,
        processor_us=used / seen.successes * 1e6,
        leader_us=used_by_leader / seen.successes * 1e6,
    )


async def alternate(ours: Side, theirs: Side, case: Case, rounds: int, seconds: float) -> list[tuple[Point, Point]]:
    """Returns (our point, their point) for each round. The order changes every round, so drift affects both sides."""
    pairs = []
    for number in range(rounds):
        first, second = (theirs, ours) if number % 2 else (ours, theirs)
        points = (await measure(*first, case, seconds), await measure(*second, case, seconds))
        pairs.append(points[::-1] if number % 2 else points)
    return pairs
