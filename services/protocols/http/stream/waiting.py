"""Limits the *waiting requests* of one stream: its subscriptions, and its requests with a `wait` above 0.

They can stay open for hours, so they do not count against the limit of ordinary requests. Otherwise they would block
acknowledgements, renewals and releases. Each operation is counted separately. Renewals are counted here too, so
that a burst of ordinary requests cannot cost the client its locks, messages or fill leases.
"""

from msgspec import Struct, json

from mufakat_server.services.base.api.errors import refused

#: Maximum number of waiting requests of one operation on one stream.
WAITING_MAX = 20_000
#: The operations that keep something of the client from expiring.
RENEWALS = frozenset({"lock.renew", "lock.renew_many", "queue.extend", "cache.renew"})


class _Wait(Struct):
    wait: float | None = None


#: Reads only the field `wait` of a request body.
decode_wait = json.Decoder(_Wait).decode


class WaitingRequests:
    """The waiting requests that are in progress on one stream."""

    __slots__ = ("_counts", "operations")

    def __init__(self) -> None:
        #: The operation of each request, by request id.
        self.operations: dict[int, str] = {}
        #: The number of requests of each operation.
        self._counts: dict[str, int] = {}

    def add(self, id: int, operation: str) -> None:
        """Counts a request. Raises `ApiError` (429) if its operation has reached the limit."""
        count = self._counts.get(operation, 0)
        if count >= WAITING_MAX:
            detail = (
                f"This stream already has {WAITING_MAX} waiting `{operation}` requests (`stream_waiting_max`); "
                "end some, or use another client. The request was not executed."
            )
            raise refused("overloaded", detail, limit="stream_waiting_max", limit_value=WAITING_MAX)
        self._counts[operation] = count + 1
        self.operations[id] = operation

    def remove(self, id: int) -> None:
        self._counts[self.operations.pop(id)] -= 1
