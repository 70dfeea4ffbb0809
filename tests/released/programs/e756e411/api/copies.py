"""Marks values as copies, edits a key, and fills the cache."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

HOUR = 3600
KEPT = ("plain", "session", "versioned")
COPIES = ("expiring", "written", "batched", "committed")


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await writes(ask)
        await edits(ask)
        await fills(ask)
        await ask("GET /cache/slowlog", headers={"Mufakat-Timeout-Ms": "30000"}, is_of_moment=True)


async def writes(ask: Asking) -> None:
    await ask("POST /cache/put", key="plain", val=1)
    await ask("POST /cache/put", key="session", val=2, ttl=HOUR, evictable=False)
    await ask("POST /cache/put", key="versioned", val=3, ttl=HOUR, if_version=0)
    await ask("POST /cache/put", key="expiring", val=4, ttl=HOUR)
    await ask("POST /cache/write", key="written", val=5, evictable=True)
    await ask("POST /cache/mput", items=[{"key": "batched", "val": 6, "evictable": True}])
    await ask("POST /cache/commit", items=[{"key": "committed", "val": 7, "evictable": True}])
    lines = await ask("GET /cache/lines", is_of_moment=True)
    ask.told("the copies", [each["key"] for each in lines["lines"] if each["evictable"]])


async def edits(ask: Asking) -> None:
    """The edited key does not become a copy, and a stale version changes nothing."""
    seen = (await ask("GET /cache/line", key="plain", with_value=True, is_of_moment=True))["version"]
    headers = {"Idempotency-Key": "edit", "Mufakat-Timeout-Ms": "30000"}
    edited = await ask("POST /cache/edit", key="plain", if_version=seen, ttl=HOUR, tags=["a"], headers=headers)
    await ask("POST /cache/edit", key="plain", if_version=edited["version"], val=8)
    await ask("POST /cache/edit", key="plain", if_version=seen, val=9)
    line = await ask("GET /cache/line", key="plain", with_value=True, is_of_moment=True)
    ask.told("the edited key", {name: line[name] for name in ("val", "tags", "evictable", "expires_in_s")})


async def fills(ask: Asking) -> None:
    """Protected keys may take seven of the eight lines."""
    await ask("POST /admin/limits", group="cache", limits={"lines_max": 8}, is_of_moment=True)
    for number in range(5):
        await ask("POST /cache/put", key=f"counter {number}", val=number)
    await ask("POST /cache/put", key="newest copy", val=0, ttl=HOUR)
    await ask("POST /cache/mget", keys=[*KEPT, *COPIES, "newest copy"], only_values=True)
    await ask("GET /cache/eviction")
