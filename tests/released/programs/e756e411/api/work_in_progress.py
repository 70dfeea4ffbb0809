"""Publishes and watches the value of a lock, renews a fill lease, and reads the running time of a message."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told
from tests.released.programs.watching import Watching

TIMEOUT = {"Mufakat-Timeout-Ms": "30000"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await publishes_a_leader(ask)
        await writes(ask)
        await fills(ask)
        await runs_a_job(ask)


async def publishes_a_leader(ask: Asking) -> None:
    async with Watching(ask, TIMEOUT, path="/lock/watch", name="leader") as watching:
        await watching.next()
        held = await ask("POST /lock/acquire", key="leader", client_id="a", value="host-a")
        position = await watching.next()
    await ask("POST /lock/acquire", key="leader", client_id="b")
    await ask("POST /lock/acquire_many", locks=[{"key": "leader"}, {"key": "other"}], client_id="b")
    await ask("POST /lock/validate", key="leader", token=held["token"])
    await ask("GET /lock/status", key="leader", is_of_moment=True)
    await ask("GET /lock/list", is_of_moment=True)
    await ask("POST /lock/force_release", key="leader", is_of_moment=True)
    for headers, query in (({"Last-Event-ID": position}, {}), ({}, {"since": position})):
        async with Watching(ask, headers, path="/lock/watch", key="leader", **query) as watching:
            await watching.next()


async def writes(ask: Asking) -> None:
    for path in ("put", "write"):
        await ask(f"POST /cache/{path}", key="rare", val=1, keep_copy=False)
        await ask("POST /cache/get", key="rare")
    for _ in range(2):
        await ask("POST /cache/incr", key="count", initial_ttl=600)
    await ask("GET /cache/eviction")


async def fills(ask: Asking) -> None:
    """A renewal shortens the lease. A waiting reader then gets the next one."""
    for number, read in enumerate(("POST /cache/get", "GET /cache/read")):
        key = f"report{number}"
        first = await ask(read, key=key, lease_ttl=60, is_of_moment=True)
        renewal = {"key": key, "lease": first["lease"], "lease_ttl": 1}
        await ask("POST /cache/renew", **renewal, wait=0, headers={**TIMEOUT, "Idempotency-Key": key})
        await ask(read, key=key, fill=first["fill"], wait=30, is_of_moment=True)
        await ask("POST /cache/renew", **renewal)


async def runs_a_job(ask: Asking) -> None:
    await ask("POST /queue/push", queue="jobs", payload="x" * 600)
    await ask("POST /queue/deq", queue="jobs")
    await ask("GET /queue/stats", queue="jobs")
    await ask("GET /queue/list")
    await ask("GET /queue/peek", queue="jobs", state="in_flight", is_of_moment=True)
