"""Uses locks over HTTP."""

import asyncio
from operator import itemgetter

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

AGAIN = {"Idempotency-Key": "the same request"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await takes_a_lock(ask)
        await shares_one(ask)
        await waits(ask)
        await is_fenced(ask)
        await looks_on(ask)


async def takes_a_lock(ask: Asking) -> None:
    held = await ask("POST /lock/acquire", key="a", client_id="me", mode="X", ttl=100, wait=0)
    await ask("POST /lock/acquire", key="a", client_id="me")
    await ask("POST /lock/acquire", key="a", client_id="you")
    await ask("POST /lock/acquire", name="a", owner="you", mode="exclusive", wait=0.2)
    await ask("POST /lock/renew", key="a", client_id="me", ttl=50)
    await ask("POST /lock/renew", name="a", owner="me", ttl=50, token=held["token"], mode="exclusive")
    await ask("POST /lock/renew", key="a", client_id="you", ttl=50)
    await ask("POST /lock/validate", key="a", token=held["token"])
    await ask("POST /lock/release", key="a", client_id="me", token=held["token"] + 1)
    await ask("POST /lock/release", key="a", client_id="me", token=held["token"], mode="X")
    await ask("POST /lock/release", name="a", owner="me")
    # Repeat a request, as after a lost response.
    for _ in range(2):
        await ask("POST /lock/acquire", key="again", client_id="me", headers=AGAIN)
    await ask("POST /lock/acquire", key="other", client_id="me", headers=AGAIN)


async def shares_one(ask: Asking) -> None:
    await ask("POST /lock/acquire", name="s", owner="1", mode="shared")
    await ask("POST /lock/acquire", key="s", client_id="2", mode="S", ttl=100)
    await ask("POST /lock/acquire", key="s", client_id="2", mode="X")
    await ask("GET /lock/status", key="s")
    await ask("POST /lock/force_release", key="s", client_id="1")
    await ask("POST /lock/force_release", name="s", owner="2")
    await ask("POST /lock/force_release", key="s")


async def waits(ask: Asking) -> None:
    await ask("POST /lock/acquire", key="fork 1", client_id="p")
    await ask("POST /lock/acquire", key="fork 2", client_id="q")
    async with ask.at(0) as other:
        waiting = asyncio.create_task(other("POST /lock/acquire", key="fork 2", client_id="p", wait=30))
        await ask.wait("/lock/status?key=fork%202", itemgetter("queue_length"))
        await ask("GET /lock/status", key="fork 2")
        await ask("GET /lock/graph")
        await ask("GET /lock/graph", key="fork 2", limit=10)
        await ask("GET /lock/graph", name="fork 2")
        await ask("GET /lock/graph", client_id="p")
        await ask("GET /lock/graph", owner="p")
        await ask("GET /lock/graph", after="fork 1", limit=1)
        await ask("POST /lock/acquire", key="fork 1", client_id="q", wait=30)
        await ask("GET /lock/graph")
        await ask("POST /lock/release", key="fork 2", client_id="q")
        await waiting
    await ask("POST /lock/force_release", key="fork 1")
    await ask("POST /lock/force_release", key="fork 2")


async def is_fenced(ask: Asking) -> None:
    held = await ask("POST /lock/acquire", key="f", client_id="me")
    await ask("POST /lock/release", key="f", client_id="me")
    await ask("POST /lock/validate", name="f", token=held["token"])
    await ask("POST /lock/acquire", key="f", client_id="you", ttl=0.1)
    await ask("POST /lock/validate", key="f", token=held["token"])
    await ask.wait("/lock/status?key=f", lambda status: not status["held"])
    await ask("GET /lock/status", name="f")


async def looks_on(ask: Asking) -> None:
    for key in ("row 1", "row 2", "row 3"):
        await ask("POST /lock/acquire", key=key, client_id="me")
    await ask("GET /lock/list", prefix="row", limit=2)
    await ask("GET /lock/list", prefix="row", after="row 2")
    await ask("GET /lock/list")
