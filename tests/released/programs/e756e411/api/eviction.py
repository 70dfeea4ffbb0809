"""Reads the new fields of a node's status and limits, and changes the eviction policy."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import ANY, Told, kinds_of


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await reads_the_status(ask)
        await ask("GET /admin/limits", is_of_moment=True)
        await ask("GET /cache/lines")
        await ask("GET /cache/eviction")
        for policy in ("allkeys-lru", "allkeys-lru", "unknown"):
            await ask("POST /cache/set_eviction", policy=policy, headers={"Idempotency-Key": policy})
        await ask("GET /cache/eviction")


async def reads_the_status(ask: Asking) -> None:
    """`overload` depends on the host, and `peer_lags` on the leader."""
    async with ask.session.get("/status") as response:
        status = await response.json()
    found = {name: kinds_of(status[name]) for name in ("pauses", "redis_problem", "token_file_problem")}
    group = status["groups"]["lock"]
    lock = {"election_timeout_ms": group["election_timeout_ms"], "peer_lags": "peer_lags" in group and ANY}
    ask.told("GET /status", {"answer": {**found, "overload": "overload" in status and ANY, "groups": {"lock": lock}}})
