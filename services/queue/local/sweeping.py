"""Runs a sweep: a command, such as a purge, that processes a whole queue and may need several log entries."""

from typing import Any

from msgspec.structs import replace

from mufakat_server.services.api.call import Call


async def run_sweep(call: Call, command: Any, counted: str) -> dict[str, Any]:
    """Proposes `command` repeatedly until it has processed the whole queue. Returns the last result, in which the
    field named `counted` (such as "purged") is the total of all proposals.

    If the request has an idempotency key, each proposal gets its own key. A retry therefore gets the stored results
    of the finished proposals and then continues.
    """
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
