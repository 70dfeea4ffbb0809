"""The limits of the locks, and the steps that reach them."""

import asyncio
from functools import partial

from tests.simulation.limits.client import API, STREAM, Client
from tests.simulation.limits.pressures import (
    INVALID,
    MIB,
    Pressure,
    fixed,
    group_limit,
    of_each_group,
    of_watchers,
    waiting,
    watch,
)
from tests.simulation.limits.storing import finish_period, hold


async def _wait_for_lock(client: Client, protocol: str, owner: str = "") -> None:
    await hold(client, protocol, "taken", "holder")
    await hold(client, protocol, "taken", owner, wait=60)


async def _change_holder(client: Client, protocol: str) -> None:
    owner = client.name()
    await client.ask(protocol, "lock.acquire", key="watched", client_id=owner, value=client.name(100))
    await client.ask(protocol, "lock.release", key="watched", client_id=owner)


async def _deadlock(client: Client, protocol: str) -> None:
    first, second = client.name(), client.name()
    await hold(client, protocol, first, first)
    await hold(client, protocol, second, second)
    await client.begin(hold(client, protocol, second, first, wait=60))
    await hold(client, protocol, first, second, wait=60)


ROWS = [
    *of_each_group("lock", partial(hold, value="é" * 2_000), API, _wait_for_lock),
    *of_watchers("lock", _change_holder),
    Pressure("lock", "name", lambda client, protocol: hold(client, protocol, client.name(257)), API, INVALID),
    Pressure("lock", "value", partial(hold, value="é" * 2_049), API, INVALID),
    group_limit("lock", "holds_max", 20, hold),
    group_limit("lock", "holders_per_key_max", 3, partial(hold, key="shared", mode="S")),
    group_limit("lock", "waiters_per_key_max", 3, waiting(_wait_for_lock)),
    group_limit("lock", "waiters_max", 3, waiting(_wait_for_lock)),
    group_limit("lock", "listeners_max", 3, waiting(partial(_wait_for_lock, owner="patient"))),
    group_limit("lock", "bytes_max", 100_000, partial(hold, value="é" * 2_000)),
    fixed(
        "lock",
        "period_bytes_max",
        "lock.replicated.limits.PERIODS_QUOTA",
        20_000 / (512 * MIB),
        partial(finish_period, size=256),
    ),
    fixed(
        "lock",
        "node_watch_buffer_max",
        "lock.local.watching.BUFFERED_MAX",
        4,
        partial(watch, then=_change_holder),
        (STREAM,),
        "",
    ),
    fixed("lock", "node_deadlocks_max", "lock.local.recent_deadlocks.REMEMBERED_MAX", 1, _deadlock, API, "deadlock"),
    fixed(
        "lock",
        "stream_requests_max",
        "protocols.http.stream.stream.REQUESTS_MAX",
        3,
        lambda client, protocol: asyncio.gather(*(hold(client, protocol) for _ in range(8))),
        (STREAM,),
    ),
    fixed(
        "lock",
        "stream_waiting_max",
        "protocols.http.stream.waiting.WAITING_MAX",
        3,
        waiting(_wait_for_lock),
        (STREAM,),
    ),
]
