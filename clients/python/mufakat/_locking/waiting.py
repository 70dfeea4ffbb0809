"""Waits for a lock for longer than one request may wait, without losing the place in the wait list.

The requests of one owner share one place. So the next request is sent while the previous one is still waiting.
Both get the same result, and only the newest is awaited.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, NamedTuple

from .._runtime.clock import now_s
from .._runtime.tasks import start_task

#: Maximum `wait` of one request.
WAIT_SECONDS_MAX = 3600.0
#: The next request is sent after this fraction of that time.
OVERLAP_SHARE = 0.95

logger: logging.Logger = logging.getLogger("mufakat")


class Response(NamedTuple):
    answer: dict[str, Any]
    #: The time at which the request was sent.
    asked_s: float


async def wait_for_lock(
    ask: Callable[[float], Coroutine[Any, Any, dict[str, Any]]], until_s: float | None, key: str
) -> Response:
    """Returns a grant or a rejection. `ask` sends a request with the given `wait`. `until_s` None means no limit."""
    requests: list[asyncio.Task[dict[str, Any]]] = []
    try:
        while True:
            asked_s = now_s()
            left_s = inf if until_s is None else max(until_s - asked_s, 0.0)
            if left_s <= WAIT_SECONDS_MAX:
                return Response(await ask(left_s), asked_s)
            requests = [each for each in requests if not each.done()]
            requests.append(newest := start_task(ask(WAIT_SECONDS_MAX), name=f"mufakat waits for {key}"))
            newest.add_done_callback(_retrieve_exception)
            await asyncio.wait({newest}, timeout=WAIT_SECONDS_MAX * OVERLAP_SHARE)
            if not newest.done():
                newest.add_done_callback(_report_outage)
            elif newest.result().get("reason") != "timeout":
                return Response(newest.result(), asked_s)
    finally:
        for each in requests:
            each.cancel()


def _retrieve_exception(request: asyncio.Task[Any]) -> None:
    if not request.cancelled():
        request.exception()


def _report_outage(request: asyncio.Task[Any]) -> None:
    if not request.cancelled() and (error := request.exception()) is not None:
        logger.warning("%s, and keeps retrying: %s", request.get_name(), error)
