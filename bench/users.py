"""The load generator. It simulates users that each run one operation at a time.

This module knows no protocol. An adapter in `bench.systems` supplies each operation as a generator (`Work`). All
systems are therefore loaded by the same code, with the same overhead.

The load is a closed loop: a user starts the next operation when the previous operation ends. A slow response delays
later requests, so each user sees a stall only once ("coordinated omission").
"""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Protocol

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


class Refused(Exception):
    """The system rejected a request or returned a wrong response."""


class WireProtocol(Protocol):
    """The protocol-specific part of `bench.systems.System` that the load generator needs."""

    @property
    def answer_length(self) -> AnswerLength: ...

    @property
    def greet(self) -> Callable[[], Work] | None:
        """The handshake of a new connection, or None if the protocol has no handshake."""


@dataclass(frozen=True, slots=True)
class Seen:
    """The latencies and failures of one load."""

    #: Time from the first request to the last response.
    seconds: float
    #: Latency of each successful operation in seconds, sorted.
    latencies: list[float]
    #: Failed operations and lost connections. A user stops after losing its connection.
    refusals: list[Refused]

    @property
    def per_second(self) -> float:
        return len(self.latencies) / self.seconds

    def percentile(self, fraction: float) -> float:
        """Returns the latency percentile in seconds, or infinity if no operation succeeded."""
        if not self.latencies:
            return float("inf")
        return self.latencies[min(len(self.latencies) - 1, int(fraction * len(self.latencies)))]


class User:
    """Runs one operation at a time. A subclass or the creator supplies the connection by setting `send`."""

    send: Callable[[bytes], None]
    close: Callable[[], None]

    def __init__(self, address: Address) -> None:
        self.place: Place = address
        #: Start of the current operation, by `time.perf_counter`.
        self.began = 0.0
        self.is_lost = False
        #: Called when an operation ends or the connection is lost.
        self.on_end: Callable[[User, Refused | None], None] = _ignore
        self._work: Work | None = None

    def begin(self, work: Work) -> None:
        self._work = work
        self.began = time.perf_counter()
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
            self.on_end(self, None)
        except Refused as refusal:
            self._work = None
            self.on_end(self, refusal)
        else:
            if request:
                self.send(request)

    def lose(self, error: Exception | None) -> None:
        """Marks the connection as lost and reports the failure."""
        self._work = None
        self.is_lost = True
        self.on_end(self, Refused(f"the connection was closed{f': {error}' if error else ''}"))


def _ignore(user: User, refusal: Refused | None) -> None:
    pass


class _Connection(User, asyncio.Protocol):
    """A user with its own TCP connection."""

    def __init__(self, address: Address, answer_length: AnswerLength) -> None:
        super().__init__(address)
        self._answer_length = answer_length
        self._buffer = b""

    def itself(self) -> "_Connection":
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
            if greeted.refusals:
                raise greeted.refusals[0]
        yield users
    finally:
        for user in users:
            user.close()


async def do_work(users: Sequence[User], work_at: Callable[[Place], Work], seconds: float = 0) -> Seen:
    """Lets each user start operations for `seconds`. With 0, each user runs exactly one operation."""
    latencies: list[float] = []
    refusals: list[Refused] = []
    busy, all_done = set(users), asyncio.Event()
    began = time.perf_counter()

    def on_end(user: User, refusal: Refused | None) -> None:
        now = time.perf_counter()
        if refusal is None:
            latencies.append(now - user.began)
        else:
            refusals.append(refusal)
        if now < began + seconds and not user.is_lost:
            user.begin(work_at(user.place))
        else:
            user.on_end = _ignore
            busy.remove(user)
            if not busy:
                all_done.set()

    for user in users:
        user.on_end = on_end
        if user.is_lost:
            user.lose(None)
        else:
            user.begin(work_at(user.place))
    try:
        async with asyncio.timeout(seconds + GIVE_UP_SECONDS):
            await all_done.wait()
    except TimeoutError:
        for user in list(busy):
            user.lose(TimeoutError(f"no answer within {GIVE_UP_SECONDS:.0f} s"))
    return Seen(time.perf_counter() - began, sorted(latencies), refusals)
