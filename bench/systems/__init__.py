"""The systems under test, one module each. An `Adapter` also implements the operations for the Python generator."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from bench.users import Address, Place, WireProtocol, Work

#: Number of keys that reads and writes use.
KEYS = 100

# Operations that several systems support.
#: Write one of the `KEYS` keys.
WRITE = "write"
#: Read the latest value of one of the `KEYS` keys.
READ = "read"
#: Acquire a lock and keep it.
LOCK_ACQUIRE = "lock acquire"
#: Acquire one of `KEYS` locks that its owner already holds.
LOCK_AGAIN = "lock again"
#: Acquire and release a lock that no other user wants.
LOCK_CYCLE = "lock cycle"
#: Wait for the one lock of all users, and release it.
CONTENDED_LOCK = "contended lock"
#: Enqueue a message.
SEND = "send"
#: Enqueue, dequeue and acknowledge a message.
QUEUE_CYCLE = "queue cycle"
#: Enqueue a batch of 100 messages, which counts as one operation.
QUEUE_BATCH = "queue batch"
#: Enqueue, dequeue and acknowledge a batch of 100 messages, which counts as one operation.
QUEUE_BATCH_CYCLE = "queue batch cycle"

# Operations on 50,000 stored keys that all users share. Only `bench.native` has them.
#: Read a key that no node has read since it was written.
FIRST_READ = "shared, first read"
#: Read or write a key from a Zipf distribution, like the workloads B and A of YCSB.
FEW_WRITES, HALF_WRITES = "shared, 5 % writes", "shared, 50 % writes"
#: `FEW_WRITES` with `GET` and `SET`.
REDIS_FEW_WRITES = "shared, 5 % writes, Redis port"
SHARED_WORKS = (FIRST_READ, FEW_WRITES, HALF_WRITES, REDIS_FEW_WRITES)

#: `works[name](value, place)` creates one operation for one user. `value` is the value or message to write.
Works = Mapping[str, Callable[[bytes, Place], Work]]


class System(Protocol):
    """A system under test that runs on this host."""

    @property
    def name(self) -> str:
        """The name in the report, including the version."""

    def running(self, nodes: int) -> AbstractContextManager[Sequence[Address]]:
        """Starts the system with no data and stops it on exit. Yields the client addresses. The first is the
        leader's, if the system has one leader."""


class Adapter(System, WireProtocol, Protocol):
    """A system that `bench.users` can load."""

    @property
    def works(self) -> Works: ...
