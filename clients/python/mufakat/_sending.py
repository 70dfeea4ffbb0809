"""The request that enqueues messages, which `Queue` and `Client` share."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Any

from ._client_base import ClientBase
from ._hooks import ask_observed


def enqueue(client: ClientBase, operation: str, body: Mapping[str, Any], key: str | None) -> Awaitable[Any]:
    """Calls `queue.push` or `queue.enq_batch`, inside the client's middleware."""
    calls = client.calls
    if not client.middleware:
        return calls.ask(operation, body, key=key)
    return ask_observed(client.middleware, partial(calls.ask, key=key or calls.new_key()), operation, body)
