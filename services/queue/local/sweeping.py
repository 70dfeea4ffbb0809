"""How one request goes through a whole queue: by as many entries as it takes."""

from typing import Any

from msgspec.structs import replace

from mufakat_server.services.api.call import Call


async def swept(call: Call, command: Any, counted: str) -> dict[str, Any]:
    """The answer to a command that takes several entries; `counted` is added up over them. Each entry has an
    idempotency key of its own where the request has one, so a request that is sent again goes through the answers of
    those that were made, and on from there."""
    count = step = 0
    while True:
        result = await call.replicate(command, step=step)
        if not result["ok"]:
            return result
        count += result[counted]
        progress = {name: result.pop(name) for name in ("before_id", "after_id") if name in result}
        if not result.pop("more"):
            return {**result, counted: count}
        command = replace(command, **progress)
        step += 1
