"""Adapters for the systems under test, one module each. Each adapter implements the same operations in its
protocol."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from bench.users import Address, Place, WireProtocol, Work

#: Number of keys that reads and writes use.
KEYS = 100

# Operations that several systems support. Each lock or queue operation uses a new lock or message.
#: Write one of the `KEYS` keys.
WRITE = "write"
#: Read the latest value of one of the `KEYS` keys.
READ = "read"
#: Acquire a lock and keep it.
LOCK_ACQUIRE = "lock acquire"
#: Acquire and release a lock.
LOCK_CYCLE = "lock cycle"
#: Enqueue a message.
QUEUE_PUT = "queue put"
#: Enqueue, dequeue and acknowledge a message.
QUEUE_CYCLE = "queue cycle"
#: Enqueue a batch of 100 messages, which counts as one operation.
QUEUE_BATCH = "queue batch"

#: `works[name](value, place)` creates one operation for one user. `value` is the value or message to write.
Works = Mapping[str, Callable[[bytes, Place], Work]]


class System(WireProtocol, Protocol):
    """A system under test that runs on this host."""

    @property
    def name(self) -> str:
        """The name in the report, including the version."""

    @property
    def works(self) -> Works: ...

    def running(self, nodes: int) -> AbstractContextManager[Sequence[Address]]:
        """Starts the system with no data and stops it on exit. Yields the client addresses, with the leader first."""
