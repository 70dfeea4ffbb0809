"""Changes several cache values atomically over HTTP."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

AGAIN = {"Idempotency-Key": "the same request"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        old = await ask("POST /cache/put", key="old", val=0)
        items = [{"key": "a", "val": 1, "ttl": 600, "tags": ["t"]}, {"key": "b", "value": 2, "if_version": 0}]
        versions = {"old": old["version"], "absent": 0}
        for _ in range(2):
            await ask("POST /cache/commit", items=items, delete=["old", "none"], if_versions=versions, headers=AGAIN)
        await ask("POST /cache/commit", items=[{"key": "c", "val": 3}], if_versions={"a": 0})
        await ask("POST /cache/commit", items=[{"key": "c", "val": 3}], delete=["c"])
        await ask("POST /cache/invalidate", tag="t")
        for key in ("old", "a", "b", "c"):
            await ask("POST /cache/get", key=key)
        await ask("POST /cache/commit", delete=["b"])
