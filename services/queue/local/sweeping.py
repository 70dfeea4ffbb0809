"""Runs a command that processes a whole queue (a sweep) and may need several log entries."""

from typing import Any

from msgspec.structs import replace

from mufakat_server.services.api.call import Call


async def run_sweep(call: Call, command: Any, counted: str) -> dict[str, Any]:
    """Proposes `command` until it is finished. Returns the last result, with `result[counted]` summed over all
    steps.

    If the request has an idempotency key, each step gets its own key. A retry therefore replays the results of the
    finished steps and then continues.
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
