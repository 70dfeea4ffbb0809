"""Reports that older nodes do not support a request. The caller decides whether it may omit the new field."""

import asyncio
from collections.abc import Mapping
from itertools import count
from typing import Any

from ..backoff import BETWEEN_CALLS
from ..errors import MufakatError, Refused
from .calls import Calls

#: A request that a node does not support is repeated for this time, because that node may just be starting.
UNSUPPORTED_SECONDS = 1.0
#: The response of a newer node whose group still has older members.
NOT_UPGRADED = "Some nodes of the group do not support this request yet; upgrade all of them first."
#: The start of an older node's response to a new field of a body, and of a query string.
UNKNOWN_FIELD, UNKNOWN_PARAMETER = "There is no field", "There is no parameter"


async def ask_if_supported(
    calls: Calls, operation: str, body: Mapping[str, Any], field: str, *, changes: bool = True
) -> dict[str, Any]:
    """Like `Calls.ask`. If the body has the new `field` and a node is too old for it, raises `Refused` with the
    reason `unsupported`.

    A cluster that has just started also answers `NOT_UPGRADED`, so the request is repeated for a short time.
    """
    if field not in body:
        return await calls.ask(operation, body, changes=changes)
    loop = asyncio.get_running_loop()
    until_s = None
    for attempt in count(1):
        try:
            return await calls.ask(operation, body, changes=changes, final=(NOT_UPGRADED,))
        except MufakatError as error:
            if is_unknown(field, error):
                raise unsupported(field) from error
            if error.detail != NOT_UPGRADED:
                raise
            until_s = until_s or loop.time() + UNSUPPORTED_SECONDS
            if loop.time() >= until_s:
                break
        await asyncio.sleep(BETWEEN_CALLS.delay(attempt))
    raise unsupported(field)


def is_unknown(field: str, error: MufakatError) -> bool:
    """Returns True if the error is an older node's response to this new field."""
    return error.detail.startswith((f"{UNKNOWN_FIELD} `{field}`", f"{UNKNOWN_PARAMETER} `{field}`"))


def unsupported(feature: str) -> Refused:
    return Refused(f"Some nodes do not support `{feature}` yet. Upgrade all nodes first.", reason="unsupported")
