"""Asks for the status of a job or a batch, waits for its end, and turns that end into a result or an error."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from math import inf
from typing import Any

from .._client.base import ClientBase
from .._values.arguments import seconds
from .._values.forms import from_stored
from ..errors import JobFailed, JobNotFound, JobTimeout, ResultMissing

#: Longest `wait` of one request that the cluster supports.
WAIT_SECONDS_MAX = 3_600.0


async def ask_status(client: ClientBase, operation: str, body: Mapping[str, Any], wait: float) -> dict[str, Any]:
    """After a failover, `Calls` repeats the request with the rest of its `wait`."""
    told = await client.calls.ask(operation, {**body, "wait": wait}, changes=False, wait=wait)
    if not told["ok"]:
        raise JobNotFound(told["detail"], reason=told["reason"])
    return told


async def wait_ended(
    ask: Callable[[float], Awaitable[dict[str, Any]]], timeout: float | None, subject: str
) -> dict[str, Any]:
    """Calls `ask` with a `wait`, until it returns a status that has ended."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + (inf if timeout is None else seconds(timeout, "timeout"))
    while not (told := await ask(min(max(until_s - loop.time(), 0.0), WAIT_SECONDS_MAX)))["ended"]:
        if loop.time() >= until_s:
            detail = f"{subject} has not ended within {timeout:g} s. Its state is `{told['state']}`."
            raise JobTimeout(detail, reason="timeout", facts=told)
    return told


def result_of(told: Mapping[str, Any], kind: Any, subject: str) -> Any:
    """Returns the result in the status of an ended job, or in its row of a batch."""
    if (state := told["state"]) != "done":
        failure = told.get("failed", {}).get("reason")
        cause = f" Its last failure: {failure}" if failure else ""
        raise JobFailed(f"{subject} has ended as `{state}`.{cause}", reason=state, facts=told)
    if "result_missing" in told:
        detail = f"{subject} is done, but its result was not stored: {told['result_missing']}"
        raise ResultMissing(detail, reason="result_missing", facts=told)
    return from_stored(told.get("result"), kind)
