"""Limits the memory that the large commands and open transactions of all Redis clients of a node take.

While the budget is used up, connections that need more memory wait in order of arrival. One connection may still
continue. Otherwise incomplete commands could fill the budget, and wait for each other for ever.

`common.byte_budget` cannot do this job. Its callers take a known size in advance, and never wait while they hold
bytes. A Redis command does not announce its total size, so a connection grows step by step and reports afterwards.
Replies count against the node's `response_budget` instead.
"""

from collections.abc import Callable

#: Each connection may hold this much outside the budget, so small commands never wait.
FREE_BYTES = 1280 << 10
#: The budget is the maximum size of a command, but at least this.
BUDGET_BYTES_MIN = 64 << 20
#: While connections wait, a client that holds a part of the budget must send or read at this rate.
HOLDER_BYTES_PER_SECOND_MIN = 256 << 10


class MemoryBudget:
    def __init__(self, command_bytes_max: int) -> None:
        self.bytes_max = max(BUDGET_BYTES_MIN, command_bytes_max)
        #: Connection -> its bytes beyond `FREE_BYTES` (omitted if none), and their sum.
        self.held: dict[object, int] = {}
        self.held_bytes = 0
        #: Connection -> the function that lets it continue.
        self.waiting: dict[object, Callable[[], None]] = {}
        #: The connection that may exceed the budget, until it holds nothing.
        self._exempt: object | None = None

    def record(self, connection: object, size: int) -> None:
        """Sets the bytes that a connection holds. If they have decreased, waiting connections may continue."""
        before, after = self.held.pop(connection, 0), max(0, size - FREE_BYTES)
        self.held_bytes += after - before
        if after:
            self.held[connection] = after
        elif connection is self._exempt:
            self._exempt = None
        while after < before and self.waiting and self._may_grow(first := next(iter(self.waiting))):
            self.waiting.pop(first)()

    def request(self, connection: object, proceed: Callable[[], None]) -> None:
        """Calls `proceed` as soon as the connection may take more memory, possibly at once. When `proceed` returns,
        the connection must have recorded more than `FREE_BYTES`."""
        if connection not in self.waiting and self._may_grow(connection):
            proceed()
        else:
            self.waiting[connection] = proceed

    def _may_grow(self, connection: object) -> bool:
        if self.held_bytes < self.bytes_max:
            return True
        if self._exempt is None:
            self._exempt = connection
        return self._exempt is connection
