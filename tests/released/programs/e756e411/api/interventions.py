"""Shares a semaphore, finds a blocked lock, forces a release, and asks what a node needs from its operator."""

import asyncio

from tests.released.programs.asking import Asking
from tests.released.programs.told import ANY, Told


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        for owner, slots in (("ann", 2), ("ben", 5), ("eve", 5)):
            await ask("POST /lock/acquire", key="pool", client_id=owner, slots=slots)
        await finds_a_blocked_lock(ask)
        await forces_a_release(ask)
        await ask("POST /admin/members", replace={"id": "node9", "group": "lock"})
        async with ask.session.get("/status") as response:
            group = (await response.json())["groups"]["lock"]
        # The reasons depend on the load of the host.
        reasons = {name: name in group and ANY for name in ("blocked_reason", "step_down_reason")}
        told("GET /status", {"answer": {"groups": {"lock": {"needs_operator": group["needs_operator"], **reasons}}}})


async def finds_a_blocked_lock(ask: Asking) -> None:
    await ask("POST /lock/acquire", key="door a", client_id="ann")
    async with ask.at(0) as ben, asyncio.TaskGroup() as group:
        both = [{"key": "door a"}, {"key": "door b"}]
        group.create_task(ben("POST /lock/acquire_many", locks=both, client_id="ben", ttl=600, wait=120))
        await ask.wait("/lock/list?prefix=door&blocked=true", lambda found: len(found["locks"]) == 2)
        await ask("GET /lock/list", prefix="door", blocked=True)
        await ask("GET /lock/graph", contains="door b")
        await ask("POST /lock/release", key="door a", client_id="ann")


async def forces_a_release(ask: Asking) -> None:
    await ask("POST /lock/acquire", key="report", client_id="seen", mode="S")
    seen = (await ask("GET /lock/status", key="report"))["highest_token"]
    await ask("POST /lock/acquire", key="report", client_id="later", mode="S")
    for _ in range(2):
        await ask("POST /lock/force_release", key="report", max_token=seen)
