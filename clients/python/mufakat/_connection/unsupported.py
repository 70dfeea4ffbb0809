"""Reports that older nodes do not support a request. The client never sends it without its new fields instead."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from itertools import count
from typing import Any

from ..backoff import BETWEEN_CALLS
from ..errors import MufakatError, Refused

#: A request that a node does not support is repeated for this time, because that node may just be starting.
UNSUPPORTED_SECONDS = 1.0
#: The response of a newer node whose group still has older members.
NOT_UPGRADED = "Some nodes of the group do not support this request yet; upgrade all of them first."
#: The start of an older node's response to a new field.
UNKNOWN_FIELD = "There is no field"

#: `Calls.ask` or `Calls.ask_until_answered`.
Ask = Callable[..., Awaitable[dict[str, Any]]]


async def ask_if_supported(ask: Ask, operation: str, body: Mapping[str, Any], field: str) -> dict[str, Any]:
    """Sends a request with the new `field`. Raises `Refused` with the reason `unsupported` if a node is too old.

    A cluster that has just started also answers `NOT_UPGRADED`, so the request is repeated for a short time.
    """
    loop = asyncio.get_running_loop()
    until_s = None
    for attempt in count(1):
        try:
            return await ask(operation, body, final=(NOT_UPGRADED,))
        except MufakatError as error:
            if error.detail.startswith(f"{UNKNOWN_FIELD} `{field}`"):
                raise unsupported(field) from error
            if error.detail != NOT_UPGRADED:
                raise
            until_s = until_s or loop.time() + UNSUPPORTED_SECONDS
            if loop.time() >= until_s:
                break
        await asyncio.sleep(BETWEEN_CALLS.delay(attempt))
    raise unsupported(field)


def unsupported(feature: str) -> Refused:
    return Refused(f"Some nodes do not support `{feature}` yet. Upgrade all nodes first.", reason="unsupported")
