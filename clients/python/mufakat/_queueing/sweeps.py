"""Runs a redrive, purge or delete to its end. On a large queue, that takes longer than the timeout of one call."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from .._client.base import ClientBase
from ..errors import OutcomeUnknown, Overloaded, Refused, Unavailable, error_of

#: Called with the number of processed messages and the number of messages at the start.
Progress = Callable[[int, int], object]

POLL_SECONDS = 0.2


async def sweep(
    client: ClientBase, operation: str, body: Mapping[str, Any], progress: Progress | None = None
) -> dict[str, Any]:
    """Returns the response that the operation has at its end.

    Raises:
        Refused: the queue of a redrive or purge does not exist, or has changed since `as_of`.
        OutcomeUnknown: the cluster stopped responding after the start.
    """
    answer = await client.calls.ask(operation, {**body, "background": True})
    if answer.get("reason") == "not_found":
        raise error_of(answer)
    if answer.get("reason") == "changed":
        detail = f"`{body['queue']}` has changed since you looked at it, so nothing was done. Look again, and repeat."
        raise Refused(detail, reason="changed")
    if "sweep_id" not in answer:
        return answer
    del answer["count"]
    try:
        ended = await _wait_end(client, {"queue": body["queue"], "sweep_id": answer.pop("sweep_id")}, progress)
        if operation != "queue.redrive":
            return {**answer, "purged": ended["done"]}
        subject = {name: body[name] for name in ("queue", "group") if name in body}
        stats = await client.calls.ask("queue.stats", subject, changes=False)
    except (Unavailable, Overloaded) as error:
        detail = f"`{operation}` has started, and the cluster will finish it. Its progress is unknown: {error.detail}"
        raise OutcomeUnknown(detail, reason="outcome_unknown") from error
    limit = {"limit": ended["limit"]} if "limit" in ended else {}
    return {**answer, "moved": ended["done"], "dead": stats["dead"], **limit}


async def _wait_end(client: ClientBase, query: Mapping[str, Any], progress: Progress | None) -> dict[str, Any]:
    while rows := (await client.calls.ask("queue.sweeps", query, changes=False))["sweeps"]:
        row: dict[str, Any] = rows[0]
        if progress is not None:
            progress(row["done"], row["count"])
        if row["state"] != "running":
            return row
        await asyncio.sleep(POLL_SECONDS)
    detail = "The operation has ended, but its result is no longer stored. Check the state of the queue."
    raise OutcomeUnknown(detail, reason="outcome_unknown")
