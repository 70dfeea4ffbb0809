"""Measures one case of a scenario against a running system."""

import math
import time
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

from bench.cpu_time import listeners, seconds_used
from bench.results import Point
from bench.scenarios import Case
from bench.systems import KEYS, READ, WRITE, System, boto, stream
from bench.users import Address, Load, Refused, User, connected, do_work

#: Length of the warm-up, as a fraction of the measurement time.
WARM_UP = 0.25
#: Client modules for the values of `Case.way` that do not use one plain connection per user.
WAYS = {"stream": stream, "boto3": boto}
#: The addresses that the users connect to, by `Case.spread`. The first address is the leader's.
ASKED = {"all": slice(None), "leader": slice(1), "follower": slice(1, 2)}


async def measure(
    system: System,
    addresses: Sequence[Address],
    case: Case,
    *,
    seconds: float,
    rate: float | None = None,
    turn: int = 1,
) -> Point:
    """Warms up the system, runs the case and returns the measurement.

    Args:
        addresses: All nodes, with the leader first.
        rate: Operations per second for an open loop, or None for a closed loop.
        turn: The round number, stored in `Point.round`.
    Raises: Refused: No operation succeeded.
    """
    works = WAYS[case.way].WORKS if case.way in WAYS else system.works
    work = works[case.work](case.value_bytes)
    processes, leader = listeners(addresses), listeners(addresses[:1])
    async with _connected(system, addresses[ASKED[case.spread]], case) as users:
        if case.work == READ:
            for _ in range(math.ceil(KEYS / case.users)):
                await do_work(users, works[WRITE](case.value_bytes), Load(case.users, seconds=0))
        await do_work(users, work, Load(case.users, seconds * WARM_UP, rate))
        used, used_by_leader = seconds_used(processes), seconds_used(leader)
        used_by_users = time.process_time()
        seen = await do_work(users, work, Load(case.users, seconds, rate))
        used_by_users = time.process_time() - used_by_users
        used, used_by_leader = seconds_used(processes) - used, seconds_used(leader) - used_by_leader
    if not seen.latencies:
        raise Refused(f"No {case.work} succeeded on {system.name}: {seen.refusals[0]}")
    return Point(
        scenario=case.scenario, system=system.name, work=case.work, way=case.way, spread=case.spread,
        nodes=case.nodes, users=case.users, rate=rate, value_bytes=case.value_bytes, state=case.state, round=turn,
        per_second=seen.per_second, p50=seen.percentile(0.5), p90=seen.percentile(0.9), p99=seen.percentile(0.99),
        p999=seen.percentile(0.999), failures=len(seen.refusals),
        failure=str(seen.refusals[0]) if seen.refusals else "",
        processor_us=used / len(seen.latencies) * 1e6,
        leader_us=used_by_leader / len(seen.latencies) * 1e6,
        users_us=used_by_users / len(seen.latencies) * 1e6,
    )  # fmt: skip


def _connected(
    system: System, addresses: Sequence[Address], case: Case
) -> AbstractAsyncContextManager[Sequence[User]]:
    if case.way in WAYS:
        return WAYS[case.way].connected(addresses, case.users)
    return connected(addresses, system, case.users)
