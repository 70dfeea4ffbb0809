"""The users of the benchmarks: clients of the load generator (`mufakat_cli.bench.generator`) that send raw bytes.

This module knows no protocol. An adapter in `bench.systems` supplies each operation as a generator (`Work`). All
systems are therefore loaded by the same code, with the same overhead.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Protocol

from mufakat_cli.bench.generator import Load, OnEnd, OperationFailed
from mufakat_cli.bench.tally import Tally

Address = tuple[str, int]

#: The per-user argument of an operation. It is the node's address, or the result of the connection's handshake if
#: the protocol has per-connection state.
Place = Any

#: One operation, as a generator that yields requests and receives responses. Yielding b"" waits for one more
#: response. The generator raises `Refused` for a wrong response, but only when no other response is pending. The
#: return value of a handshake becomes the user's `Place`.
Work = Generator[bytes, bytes, Place]

#: Returns the length of the first response in the received bytes, or 0 if the response is incomplete.
AnswerLength = Callable[[bytes], int]

#: Operations that are still pending this long after the end of the load count as failed.
GIVE_UP_SECONDS = 30.0
#: Response timeout of `do`.
ANSWER_SECONDS_MAX = 3.0


class Refused(OperationFailed):
    """The system rejected a request or returned a wrong response."""


class WireProtocol(Protocol):
    """The protocol-specific part of `bench.systems.System` that the load generator needs."""

    @property
    def answer_length(self) -> AnswerLength: ...

    @property
    def greet(self) -> Callable[[], Work] | None:
        """The handshake of a new connection, or None if the protocol has no handshake."""


class User:
    """Runs one operation at a time. A subclass or the creator supplies the connection by setting `send`."""

    send: Callable[[bytes], None]
    close: Callable[[], None]
    #: Creates the next operation. `do_work` sets it.
    work_at: Callable[[Place], Work]
    _on_end: OnEnd

    def __init__(self, address: Address) -> None:
        self.place: Place = address
        self.is_lost = False
        self._work: Work | None = None

    def begin(self, on_end: OnEnd) -> None:
        self._on_end = on_end
        if self.is_lost:
            on_end(Refused("the connection was closed"))
        else:
            self._work = self.work_at(self.place)
            self.go_on(None)

    def go_on(self, answer: bytes | None) -> None:
        """Passes a response to the current operation and sends its next request, if any."""
        assert self._work is not None
        try:
            request = self._work.send(answer)  # type: ignore[arg-type]
        except StopIteration as end:
            self._work = None
            if end.value is not None:
                self.place = end.value
            self._on_end(None)
        except Refused as refusal:
            self._work = None
            self._on_end(refusal)
        else:
            if request:
                self.send(request)

    def lose(self, error: Exception | None) -> None:
        self.give_up(Refused(f"the connection was closed{f': {error}' if error else ''}"))

    def give_up(self, error: OperationFailed) -> None:
        """Marks the connection as lost, and fails the current operation."""
        work, self._work, self.is_lost = self._work, None, True
        if work is not None:
            self._on_end(error)


class _Connection(User, asyncio.Protocol):
    """A user with its own TCP connection."""

    def __init__(self, address: Address, answer_length: AnswerLength) -> None:
        super().__init__(address)
        self._answer_length = answer_length
        self._buffer = b""

    def itself(self) -> _Connection:
        """Protocol factory for `loop.create_connection`."""
        return self

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.send = transport.write
        self.close = transport.close

    def data_received(self, data: bytes) -> None:
        self._buffer = self._buffer + data if self._buffer else data
        while self._work is not None and (length := self._answer_length(self._buffer)):
            answer, self._buffer = self._buffer[:length], self._buffer[length:]
            self.go_on(answer)

    def connection_lost(self, error: Exception | None) -> None:
        self.lose(error)


def do(work: Work, address: Address, answer_length: AnswerLength) -> Place:
    """Runs one operation on a new blocking connection and returns its result. Used to set up a system.

    Raises: Refused; OSError: The connection failed.
    """
    with socket.create_connection(address, ANSWER_SECONDS_MAX) as connection:
        answer, received = None, b""
        while True:
            try:
                request = work.send(answer)  # type: ignore[arg-type]
            except StopIteration as end:
                return end.value
            connection.sendall(request)
            while not (length := answer_length(received)):
                if not (more := connection.recv(1 << 16)):
                    raise Refused("the connection was closed")
                received += more
            answer, received = received[:length], received[length:]


@asynccontextmanager
async def connected(addresses: Sequence[Address], system: WireProtocol, count: int) -> AsyncIterator[Sequence[User]]:
    """Yields `count` users with one connection each. Raises OSError, or `Refused` if a handshake is rejected."""
    users: list[User] = []
    try:
        for number in range(count):
            connection = _Connection(addresses[number % len(addresses)], system.answer_length)
            await asyncio.get_running_loop().create_connection(connection.itself, *connection.place)
            users.append(connection)
        greet = system.greet
        if greet is not None:
            greeted = await do_work(users, lambda place: greet())
            if greeted.failures:
                raise Refused(greeted.commonest_error())
        yield users
    finally:
        for user in users:
            user.close()


async def do_work(users: Sequence[User], work_at: Callable[[Place], Work], seconds: float = 0) -> Tally:
    """Lets each user start operations for `seconds`. With 0, each user runs exactly one operation."""
    for user in users:
        user.work_at = work_at
    return await Load(users, seconds, give_up_s=GIVE_UP_SECONDS).run()
