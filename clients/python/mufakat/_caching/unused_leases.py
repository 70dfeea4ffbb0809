"""Ends the fill leases of a caller that stores no value, because other callers wait for them.

A failed release is retried until it succeeds. A lease also expires, but only while the cluster has a leader.
"""

from collections.abc import Coroutine, Mapping
from contextlib import suppress
from typing import Any

from .._client.base import ClientBase
from .._connection.calls import WAIT_SECONDS_MIN
from ..errors import Refused, VersionMismatch
from .cached_call import CachedCall
from .renewing import LEASE_SECONDS


class UnusedLeases:
    """Sends its requests in the background."""

    def __init__(self, client: ClientBase, call: CachedCall) -> None:
        self._calls = client.calls
        self._breaker = client.cache_breaker
        self._background = client.background
        self._name = call.name
        self._lease_seconds = call.lease or LEASE_SECONDS

    def undo(self, key: str, answer: Mapping[str, Any] | None) -> None:
        """Releases the lease that a cancelled request may have got. `key` is its idempotency key, and `answer` is
        its response, or None if the response did not arrive."""
        if answer is None:
            self._start(self._release_unknown_lease(key))
        elif answer.get("lease") is not None:
            self.release(int(answer["lease"]))

    async def _release_unknown_lease(self, key: str) -> None:
        """Repeats the request with its idempotency key to learn if it got a lease, and releases that lease."""
        answer = await self._retry("cache.get", {"key": self._name, "lease_ttl": self._lease_seconds}, key)
        if answer.get("lease") is not None:
            await self._retry("cache.delete", {"key": self._name, "lease": answer["lease"]})

    def release(self, lease: int) -> None:
        """Releases the lease, so that the next waiting caller can compute the value."""
        self._start(self._retry("cache.delete", {"key": self._name, "lease": lease}))

    def expire(self, lease: int) -> None:
        """Like `release`, but tells the waiting callers that the function has not failed."""
        self._start(self._retry("cache.renew", {"key": self._name, "lease": lease, "lease_ttl": WAIT_SECONDS_MIN}))

    async def _retry(self, operation: str, body: Mapping[str, Any], key: str | None = None) -> Mapping[str, Any]:
        """Retries a request until the cluster responds. Returns an empty dict if the request is rejected."""
        # A rejection is harmless: the lease may have expired, or a put may have used it just before the release.
        with suppress(Refused, VersionMismatch):
            return await self._calls.ask_until_answered(operation, body, key=key, ready=self._breaker.wait_available)
        return {}

    def _start(self, work: Coroutine[Any, Any, object]) -> None:
        self._background.start(work, f"mufakat fills {self._name}")
