"""Uses lock periods, slots and multi-key locks over HTTP."""

import asyncio
from operator import itemgetter

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

AGAIN = {"Idempotency-Key": "the same request"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await runs_once_per_period(ask)
        await takes_slots(ask)
        await takes_several_locks(ask)
        await waits_for_several_locks(ask)


async def runs_once_per_period(ask: Asking) -> None:
    await ask("POST /lock/acquire", key="daily", client_id="me", period="2026-12-20")
    await ask("POST /lock/acquire", key="daily", client_id="you", period="2026-12-20")
    await ask("POST /lock/release", key="daily", client_id="me")
    await ask("POST /lock/acquire", key="daily", client_id="you", period="2026-12-20")
    await ask("POST /lock/release", key="daily", client_id="you", done=True)
    await ask("POST /lock/acquire", key="daily", client_id="me", period="2026-12-20")
    await ask("GET /lock/status", key="daily")
    await ask("POST /lock/acquire", key="daily", client_id="me", period="2026-12-21")
    await ask("POST /lock/release", key="daily", client_id="me", done=True)
    await ask("POST /lock/acquire", key="no period", client_id="me")
    await ask("POST /lock/release", key="no period", client_id="me", done=True)


async def takes_slots(ask: Asking) -> None:
    held = await ask("POST /lock/acquire", key="pool", client_id="1", slots=3, take=2, ttl=100)
    await ask("POST /lock/acquire", key="pool", client_id="2", slots=3)
    await ask("POST /lock/acquire", key="pool", client_id="3", slots=3)
    await ask("POST /lock/acquire", key="pool", client_id="3", slots=3, take=4)
    await ask("POST /lock/acquire_many", locks=[{"key": "pool"}, {"key": "other"}], client_id="3")
    await ask("POST /lock/validate", key="pool", token=held["token"])
    async with ask.at(0) as other:
        asking = other("POST /lock/acquire", key="pool", client_id="3", slots=3, take=2, wait=30)
        waiting = asyncio.create_task(asking)
        await ask.wait("/lock/status?key=pool", itemgetter("queue_length"))
        await ask("GET /lock/status", key="pool")
        await ask("GET /lock/graph", key="pool")
        await ask("GET /lock/list", contains="oo", sort="waiting", totals=True)
        await ask("POST /lock/force_release", key="pool", client_id="1")
        await waiting


async def takes_several_locks(ask: Asking) -> None:
    locks = [{"key": "a"}, {"name": "b", "mode": "shared"}]
    for _ in range(2):
        await ask("POST /lock/acquire_many", locks=locks, client_id="me", ttl=100, wait=0, headers=AGAIN)
    await ask("POST /lock/acquire_many", locks=[{"key": "c"}, {"key": "a"}], owner="you")
    await ask("POST /lock/acquire_many", locks=[{"key": "c"}, {"key": "a"}], owner="you", wait=0.2)
    await ask("GET /lock/status", key="c")
    await ask("POST /lock/acquire_many", locks=[{"key": "c"}, {"key": "c"}], owner="you")
    await ask("POST /lock/release", key="a", client_id="me")
    await ask("POST /lock/acquire_many", locks=locks, client_id="me", ttl=100, wait=0, headers=AGAIN)


async def waits_for_several_locks(ask: Asking) -> None:
    await ask("POST /lock/acquire", key="p has", client_id="p")
    await ask("POST /lock/acquire", key="q has", client_id="q")
    async with ask.at(0) as other:
        locks = [{"key": "free"}, {"key": "q has"}]
        waiting = asyncio.create_task(other("POST /lock/acquire_many", locks=locks, client_id="p", wait=30))
        await ask.wait("/lock/status?key=q%20has", itemgetter("queue_length"))
        await ask("POST /lock/acquire_many", locks=[{"key": "p has"}, {"key": "spare"}], client_id="q", wait=30)
        await ask("POST /lock/release", key="q has", client_id="q")
        await waiting
