"""The load generator. It simulates users that each run one operation at a time.

This module knows no protocol. An adapter in `bench.systems` supplies each operation as a generator (`Work`). All
systems are therefore loaded by the same code, with the same overhead.

In a **closed loop**, a user starts the next operation when the previous operation ends. A slow response delays
later requests, so each user sees a stall only once ("coordinated omission"). In an **open loop**, operations become
due at a fixed average rate, regardless of the responses. Latency counts from the due time, not from the time when a
user was free. This models independent clients.
"""

import asyncio
import socket
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Protocol

from bench.arrivals import Arrivals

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
class Load:
    """The size and duration of a load."""

    users: int
    #: Period in which operations start. With 0 in a closed loop, each user runs exactly one operation.
    seconds: float
    #: Total operations per second for an open loop, or None for a closed loop.
    rate: float | None = None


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
        #: Due time of the current operation, by `time.perf_counter`.
        self.due = 0.0
        self.is_lost = False
        #: Called when an operation ends or the connection is lost.
        self.on_end: Callable[[User, Refused | None], None] = _ignore
        self._work: Work | None = None

    def begin(self, work: Work) -> None:
        self._work = work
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

    def begin(self, work: Work) -> None:
        self._work = work
        self.go_on(None)
        if self._buffer:
            # The server sent data before the first request.
            self.data_received(b"")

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


async def run_load(
    addresses: Sequence[Address], system: WireProtocol, work_at: Callable[[Place], Work], load: Load
) -> Seen:
    """Runs the load with users spread evenly over the addresses. Raises the same errors as `connected`."""
    async with connected(addresses, system, load.users) as users:
        return await do_work(users, work_at, load)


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
            greeted = await do_work(users, lambda place: greet(), Load(count, seconds=0))
            if greeted.refusals:
                raise greeted.refusals[0]
        yield users
    finally:
        for user in users:
            user.close()


async def do_work(users: Sequence[User], work_at: Callable[[Place], Work], load: Load) -> Seen:
    """Runs a load with users that are already connected. Ignores `load.users`."""
    crowd = _Crowd(users, work_at)
    for user in users:
        user.on_end = crowd.on_end
        if user.is_lost:
            user.lose(None)
    try:
        return await crowd.run(load)
    finally:
        for user in users:
            user.on_end = _ignore


class _Crowd:
    """Assigns due operations to free users and records the results."""

    def __init__(self, users: Sequence[User], work_at: Callable[[Place], Work]) -> None:
        self._free = deque(users)
        #: Number of users that are still connected.
        self._connected = len(users)
        self._work_at = work_at
        #: Due times of the operations that wait for a free user.
        self._due: deque[float] = deque()
        #: In a closed loop, users start new operations until this time. It stays 0 in an open loop.
        self._again_until = 0.0
        self._is_all_due = False
        self._over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._latencies: list[float] = []
        self._refusals: list[Refused] = []

    async def run(self, load: Load) -> Seen:
        began = time.perf_counter()
        until = began + load.seconds
        arrivals = None
        if load.rate is None:
            self._again_until = until
            for _ in range(len(self._free)):
                self._begin(self._free.popleft(), began)
            self._on_due((), is_all=True)
        else:
            arrivals = Arrivals(load.rate, until, self._on_due)
        try:
            async with asyncio.timeout(load.seconds + GIVE_UP_SECONDS):
                await self._over
        except TimeoutError:
            unanswered = self._connected - len(self._free) + len(self._due)
            self._refusals += [Refused(f"no answer within {GIVE_UP_SECONDS:.0f} s")] * unanswered
        finally:
            if arrivals is not None:
                arrivals.close()
        return Seen(time.perf_counter() - began, sorted(self._latencies), self._refusals)

    def _on_due(self, due: Sequence[float], is_all: bool) -> None:
        self._is_all_due = is_all
        self._due.extend(due)
        self._hand_out()

    def _hand_out(self) -> None:
        while self._due and self._free:
            self._begin(self._free.popleft(), self._due.popleft())
        self._maybe_over()

    def _begin(self, user: User, due: float) -> None:
        user.due = due
        user.begin(self._work_at(user.place))

    def on_end(self, user: User, refusal: Refused | None) -> None:
        now = time.perf_counter()
        if refusal is None:
            self._latencies.append(now - user.due)
        else:
            self._refusals.append(refusal)
            if user.is_lost:
                self._on_lost(user)
                return
        if self._due:
            self._begin(user, self._due.popleft())
        elif now < self._again_until:
            self._begin(user, now)
        else:
            self._free.append(user)
            self._maybe_over()

    def _on_lost(self, user: User) -> None:
        self._connected -= 1
        if user in self._free:
            self._free.remove(user)
        if not self._connected:
            self._refusals += [Refused("no connection is left")] * len(self._due)
            self._due.clear()
            self._is_all_due = True
        self._maybe_over()

    def _maybe_over(self) -> None:
        is_idle = len(self._free) == self._connected
        if is_idle and self._is_all_due and not self._due and not self._over.done():
            self._over.set_result(None)
