"""Writes the operations of all programs to a file, one line of JSON for each."""

import asyncio
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from typing import BinaryIO, Literal, Protocol

import msgspec

import mufakat
from tests.chaos.protocols import NoResponse

#: A name is used for this time. Each unknown outcome in a history can double Porcupine's search.
NAME_SECONDS = 8.0
#: This share of the calls gives up early. Otherwise the retries would outlast the faults, and resolve every outcome.
IMPATIENT_SHARE, PATIENCE_SECONDS = 0.25, 0.5

Outcome = Literal["ok", "refused", "unknown", "not_executed"]


class Operation(msgspec.Struct, omit_defaults=True):
    """A request with its response. `checker/operation.go` reads it."""

    model: Literal["cache", "lock", "queue"]
    #: The key, lock or queue.
    name: str
    kind: str
    outcome: Outcome | None = None
    client: int = 0
    protocol: str = ""
    #: The times since the start of the run. They include all retries.
    call_ns: int = 0
    return_ns: int = 0
    #: The value of a key, or the payload of a message. It is empty if the key is absent.
    value: str = ""
    #: The value that a swap requires.
    expected: str = ""
    #: These numbers are 0 if the response has none.
    version: int = 0
    token: int = 0
    receipt: int = 0
    delivery: int = 0
    #: The ttl of a hold, or the visibility of a delivery.
    lifetime_ns: int = 0
    shared: bool = False
    #: Whether any request for this lock may wait.
    has_waiters: bool = False


def outcome_of(is_ok: object) -> Outcome:
    return "ok" if is_ok else "refused"


def nanoseconds(seconds: float) -> int:
    return round(seconds * 1e9)


class Connection(Protocol):
    async def close(self) -> None: ...


@asynccontextmanager
async def closing[ConnectionT: Connection](connection: ConnectionT) -> AsyncIterator[ConnectionT]:
    try:
        yield connection
    finally:
        await connection.close()


class Recording:
    def __init__(self, file: BinaryIO, chance: random.Random) -> None:
        self._file = file
        self._began_ns = time.monotonic_ns()
        self._values = count(1)
        self.chance = chance
        self.clients = count(1)
        self.successes = 0
        self.is_running = True

    @property
    def now_ns(self) -> int:
        return time.monotonic_ns() - self._began_ns

    def new_value(self) -> str:
        return f"v{next(self._values)}"

    def name(self, prefix: str, slots: int) -> str:
        """Returns one of `slots` current names. They are replaced in turn, so some names outlast each fault."""
        slot = self.chance.randrange(slots)
        return f"{prefix}-{slot}-{int(self.now_ns / nanoseconds(NAME_SECONDS) + slot / slots)}"

    async def pause(self, mean_s: float) -> None:
        await asyncio.sleep(self.chance.uniform(0, 2 * mean_s))

    def add(self, operation: Operation) -> None:
        self._file.write(msgspec.json.encode(operation) + b"\n")
        self.successes += operation.outcome == "ok"


class Caller:
    """One client, which makes one call at a time."""

    def __init__(self, recording: Recording, protocol: str) -> None:
        self._recording = recording
        self._number = next(recording.clients)
        self._protocol = protocol

    @asynccontextmanager
    async def call(self, operation: Operation) -> AsyncIterator[None]:
        """Records the operation that the block performs. The block sets the outcome and the results."""
        recording = self._recording
        is_impatient = recording.is_running and recording.chance.random() < IMPATIENT_SHARE
        operation.client, operation.protocol, operation.call_ns = self._number, self._protocol, recording.now_ns
        try:
            async with asyncio.timeout(PATIENCE_SECONDS if is_impatient else None):
                yield
        except TimeoutError, NoResponse, mufakat.OutcomeUnknown:
            operation.outcome = "unknown"
        except mufakat.Unavailable:
            operation.outcome = "not_executed"
        assert operation.outcome is not None
        operation.return_ns = recording.now_ns
        recording.add(operation)
