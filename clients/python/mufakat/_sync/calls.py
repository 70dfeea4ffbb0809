"""Makes the first attempt of a short call in the caller's thread. The event loop handles every failure.

Only an operation that keeps no state on its connection may take this way. Acks and lock requests must not.
"""

from collections.abc import Mapping
from typing import Any

from .._client.base import ClientBase
from .._connection.blocking_pool import FirstAttempt
from .._connection.calls import UNKNOWN_STATUSES, outcome_unknown
from .._runtime.system_threads import has_green_sockets
from .._runtime.threads import Portal
from ..errors import Unavailable


class BlockingCalls:
    def __init__(self, portal: Portal, client: ClientBase) -> None:
        self._portal = portal
        self._client = client

    def attempt(
        self, operation: str, body: Mapping[str, Any], key: str | None, seconds: float
    ) -> FirstAttempt | None:
        """See `BlockingPool.attempt`."""
        pool = self._client.unbound_calls.nodes.pool_of(operation.partition(".")[0])
        if pool is None or has_green_sockets() or self._portal.is_own_thread():
            return None
        return pool.attempt(operation, body, key, seconds)

    def ask(
        self, operation: str, body: Mapping[str, Any], *, changes: bool = True, key: str | None = None
    ) -> dict[str, Any]:
        """See `Calls.ask`."""
        calls = self._client.unbound_calls
        if changes and key is None:
            key = calls.new_key()
        first = self.attempt(operation, body, key, calls.seconds)
        if first is not None and first.status == 200:
            return first.body

        async def go_on() -> dict[str, Any]:
            return await self._client.calls.ask(operation, body, changes=changes, key=key, first=first)

        try:
            return self._portal.run(go_on())
        except Unavailable:
            if changes and first is not None and (first.lost or first.status in UNKNOWN_STATUSES):
                # The client was closed, so its event loop could not continue the call.
                raise outcome_unknown(operation) from None
            raise
