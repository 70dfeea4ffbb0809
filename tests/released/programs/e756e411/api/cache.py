"""Uses the cache over HTTP."""

from operator import itemgetter

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

AGAIN = {"Idempotency-Key": "fill"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await reads_and_writes(ask)
        await counts(ask)
        await fills(ask)
        await reads_many(ask)
        await looks_on(ask)


async def reads_and_writes(ask: Asking) -> None:
    await ask("POST /cache/put", key="k", val={"a": 1}, ttl=100, if_version=0, tags=["t"])
    wrote = await ask("POST /cache/write", key="w", value=1, ttl=100, if_version=0, tags=["t"])
    await ask("POST /cache/put", key="w", value=[None], if_version=0)
    await ask("POST /cache/write", key="w", val=[None], if_version=wrote["version"])
    await ask("POST /cache/get", key="k")
    await ask("POST /cache/get", key="k", stale_ok=True)
    await ask("POST /cache/get", key="none")
    await ask("GET /cache/read", key="k")
    await ask("GET /cache/read", key="k", stale_ok=True)
    await ask("GET /cache/read", key="none")
    async with ask.at(1) as other:
        await other.wait("/cache/read?key=k&stale_ok=true", itemgetter("ok"))
        await other("POST /cache/get", key="k", stale_ok=True)
        await other("GET /cache/read", key="k", stale_ok=True)
        await other("POST /cache/get", key="k")
    await ask("POST /cache/delete", key="w", if_version=wrote["version"])
    await ask("POST /cache/delete", key="w")
    await ask("POST /cache/delete", key="w")


async def counts(ask: Asking) -> None:
    await ask("POST /cache/incr", key="n")
    await ask("POST /cache/incr", key="n", by=-3, ttl=50)
    await ask("POST /cache/incr", key="k")
    await ask("POST /cache/put", key="n", val=2**63 - 1)
    await ask("POST /cache/incr", key="n", by=1)


async def fills(ask: Asking) -> None:
    mine = await ask("POST /cache/get", key="fill", wait=0, lease_ttl=5)
    await ask("POST /cache/get", key="fill", wait=0.1)
    await ask("GET /cache/read", key="fill", wait=0.1, lease_ttl=5)
    await ask("POST /cache/put", key="fill", val=1, lease=mine["lease"])
    await ask("POST /cache/put", key="fill", val=1, lease=mine["lease"])
    mine = await ask("POST /cache/get", key="fill this", lease_ttl=5)
    await ask("POST /cache/write", key="fill this", value=1, lease=mine["lease"])
    mine = await ask("GET /cache/read", key="fill too", lease_ttl=5, headers=AGAIN)
    await ask("GET /cache/read", key="fill too", lease_ttl=5, headers=AGAIN)
    await ask("POST /cache/delete", key="fill too", lease=mine["lease"])
    await ask("POST /cache/delete", key="fill too", lease=mine["lease"])


async def reads_many(ask: Asking) -> None:
    items = [{"key": "m1", "val": 1}, {"key": "m2", "value": 2, "ttl": 9, "tags": ["t"], "if_version": 0}]
    await ask("POST /cache/mput", items=items)
    await ask("POST /cache/mput", items=items)
    await ask("POST /cache/mget", keys=["m1", "m2", "none"])


async def looks_on(ask: Asking) -> None:
    await ask("GET /cache/line", key="m2")
    await ask("GET /cache/line", key="none")
    await ask("GET /cache/lines", prefix="m", limit=1)
    await ask("GET /cache/lines", after="m1")
    await ask("POST /cache/invalidate", tag="t")
    await ask("POST /cache/invalidate", tag="t")
    await ask("GET /cache/lines")
