"""The requests that enqueue messages, which `Queue` and `Client` share."""

import logging
from collections.abc import Awaitable, Iterable, Mapping
from functools import partial
from typing import Any

from .._client.base import ClientBase
from .._client.hooks import ask_observed
from .._values.arguments import key_of, several
from .._values.forms import BATCH_MAX
from ..messages import Draft

logger: logging.Logger = logging.getLogger("mufakat")


def enqueue(client: ClientBase, operation: str, body: Mapping[str, Any], key: str | None) -> Awaitable[Any]:
    """Calls `queue.push`, `queue.enq_batch` or `queue.batch.open`, inside the client's middleware."""
    calls = client.calls
    if not client.middleware:
        return calls.ask(operation, body, key=key)
    return ask_observed(client.middleware, partial(calls.ask, key=key or calls.new_key()), operation, body)


async def send_all(client: ClientBase, drafts: Iterable[Draft], key: str | None) -> list[str]:
    """See `Client.send_all`."""
    bodies: list[Mapping[str, Any]] = []
    for draft in several(drafts, "drafts"):
        if not isinstance(draft, Draft):
            raise TypeError(f"`drafts` contains a {type(draft).__name__}, but needs `queue.draft(payload)`.")
        if len(bodies) == BATCH_MAX:
            raise ValueError(f"One atomic call sends at most {BATCH_MAX:,} drafts. Divide them among several calls.")
        bodies.append(draft.body)
    if not bodies:
        return []
    answer = await enqueue(client, "queue.enq_batch", {"messages": bodies}, key_of(key))
    if "warning" in answer:
        logger.warning("`send_all`: %s", answer["warning"])
    return [*map(str, answer["msg_ids"])]
