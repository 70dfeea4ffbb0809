"""Base class of the simulated clients. A client sends requests to random nodes and may disconnect at any moment.

A request ends in one of three ways:

    a result   status 200, 409 or 422; the client trusts the response
    NotDone    certainly not executed: the node rejected the request, or the connection could not be opened
    Unknown    the connection closed, the request timed out, or the node responded with 504

For each request, the client draws its behaviours (`tests.simulation.harness.plan.BEHAVIOURS`) at random.
"""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any

from mufakat_server.services.base.api.operation import POST
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.simulation.transports import Transport
from mufakat_server.services.simulation.world import CLIENT_PORT
from tests.simulation.clients.http_connection import Answer, ConnectionClosed, Wire, message
from tests.simulation.clients.stream_connection import StreamWire

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: A patient client waits this much longer than the `wait` of its request. Every node must respond within this time,
#: at least with 504. It covers the request timeout, the wait for a leader, the grace period of a wait, and slow
#: clients.
PATIENCE_S = 7.0
#: Choices for the deadline of a request, in addition to its `wait`.
DEADLINES_MS = (1, 2_000, 5_000, 5_000)
#: Range of the pause before a retry.
RETRY_S = (0.02, 0.3)

#: A no-op command (operation and body) for each group.
NOTHING = {
    "lock": ("lock.release", {"key": "nothing", "client_id": "nobody"}),
    "queue": ("queue.cancel", {"msg_ids": ["0"]}),
    "cache": ("cache.delete", {"key": "nothing"}),
}

#: Statuses which guarantee that the request was not executed, so a retry is safe.
NOT_DONE = (408, 429, 503)


class NotDone(Exception):
    """The request was certainly not executed."""


class Unknown(Exception):
    """The request may have been executed, or may be executed later."""


class Abandoned(Unknown):
    """The client disconnected during the request and does not retry."""


@dataclass(slots=True)
class Attempt:
    """One attempt of a request."""

    node: str
    asked_us: int
    #: The bytes that the node wrote in response, even if the client never read them.
    written: bytearray


class Client:
    """A simulated application process with its own connections. It calls `act` repeatedly until the run ends."""

    def __init__(self, run: Run, name: str) -> None:
        self.run = run
        self.world = run.world
        self.name = name
        self.random = Random(f"{run.plan.seed} {name}")
        self.process = run.world.new_client(name)
        self.is_done = False
        #: The node that receives all requests. If empty, each request uses a random node.
        self.node = ""
        self._idle: dict[str, Wire] = {}
        self._streams: dict[str, StreamWire] = {}
        self._keys = 0
        #: The attempts of the current request.
        self.tries: list[Attempt] = []

    def start(self) -> None:
        work = self.process.start(self._run(), self.name)
        work.add_done_callback(self._on_end)

    @property
    def now_us(self) -> int:
        return self.world.loop.now_us

    def has(self, manner: str) -> bool:
        """Decides at random if the client shows this behaviour now. Always False after the faults are healed."""
        permille = self.run.plan.manners.get(manner, 0)
        if self.run.healed_us is not None or not permille or self.random.random() * 1000 >= permille:
            return False
        self.world.count(f"client {manner}")
        return True

    def new_key(self) -> str:
        self._keys += 1
        return f"{self.name}-{self._keys}"

    async def _run(self) -> None:
        while not self.run.is_over:
            await asyncio.sleep(self.random.expovariate(1 / self.run.plan.think_s))
            try:
                await self.act()
            except NotDone, Unknown:
                await asyncio.sleep(self.random.uniform(*RETRY_S))
        self.leave()
        self.is_done = True
        for wire in (*self._idle.values(), *self._streams.values()):
            wire.close()

    def _on_end(self, work: asyncio.Task[None]) -> None:
        if not work.cancelled() and work.exception() is not None:
            self.run.client_failed(self, work.exception())

    async def act(self) -> None:
        """Performs one action. Subclasses implement it, except for probes, which the run calls directly."""
        raise NotImplementedError

    def leave(self) -> None:
        """Hook that is called after the last action."""

    def any_node(self) -> str:
        return self.node or self.random.choice(tuple(self.world.nodes))

    # Requests

    async def settle(
        self, path: str, body: dict[str, Any], *, wait_s: float = 0.0, key: str | None = None
    ) -> dict[str, Any]:
        """Sends a POST with retries at random nodes, and returns the response body. Raises `NotDone` or `Unknown`
        when it gives up. A request without an idempotency key is not retried if it may have been executed."""
        until_us = self.now_us + round((wait_s + 2 * PATIENCE_S) * 1_000_000)
        is_unknown = False
        self.tries = []
        while True:
            try:
                answer = await self.ask(path, body, wait_s=wait_s, key=key)
            except NotDone:
                if self.now_us >= until_us:
                    raise (Unknown if is_unknown else NotDone) from None
            except Abandoned:
                raise
            except Unknown:
                is_unknown = True
                if key is None or self.now_us >= until_us:
                    raise
            else:
                if key is not None and self.has("repeats"):
                    self.check_repeated(path, body, key, answer)
                return answer
            await asyncio.sleep(self.random.uniform(*RETRY_S))

    def check_repeated(self, path: str, body: dict[str, Any], key: str, answer: dict[str, Any]) -> None:
        """Repeats a completed request in the background. The node must return the same response."""
        self.process.start(self._ask_again(path, body, key, answer), f"{self.name} again")

    async def _ask_again(self, path: str, body: dict[str, Any], key: str, answer: dict[str, Any]) -> None:
        try:
            again = await self.ask(path, body, key=key)
        except NotDone, Unknown:
            return
        self.on_repeated(path, answer, again)

    def on_repeated(self, path: str, answer: dict[str, Any], again: dict[str, Any]) -> None:
        """Hook that compares the response of a repeated request with the first response."""

    async def ask(
        self,
        path: str,
        body: dict[str, Any],
        *,
        wait_s: float = 0.0,
        key: str | None = None,
        leaves_s: float | None = None,
    ) -> dict[str, Any]:
        """Sends one attempt of a POST. Disconnects after `leaves_s`, if given. Raises `NotDone` or `Unknown`."""
        headers = {} if key is None else {"Idempotency-Key": key}
        options: dict[str, Any] = {"idempotency_key": key} if key else {}
        if self.has("sets_deadline"):
            options["timeout_ms"] = round(1000 * wait_s) + self.random.choice(DEADLINES_MS)
            headers["Mufakat-Timeout-Ms"] = str(options["timeout_ms"])
        if leaves_s is None and (self.has("vanishes") or (key is not None and self.has("impatient"))):
            leaves_s = self.random.choice((0.0, 0.001, 0.01, 0.1, 0.5)) * self.random.random()
        patience_s = wait_s + PATIENCE_S if leaves_s is None else leaves_s
        node, asked_us = self.any_node(), self.now_us
        encoded, too_much = json.dumps(body).encode(), False
        if self.has("sends_much"):
            too_much = self.random.random() < 0.5 and not path.startswith("/cache/")
            encoded = encoded.ljust(self.world.settings_of(node).body_bytes_max + too_much)
        head, data = message("POST", path, encoded, headers)
        by_stream = not too_much and self.has("streams")
        try:
            async with asyncio.timeout(patience_s):
                if by_stream:
                    answer = await self._ask_stream(await self.stream_to(node), node, path, body, options)
                else:
                    answer = await self._exchange(node, head, data)
        except TimeoutError:
            if leaves_s is None:
                self.run.on_slow(self, node, path, asked_us)
                raise Unknown from None
            # Only a client with an idempotency key retries.
            raise (Abandoned if key is None else Unknown) from None
        if too_much:
            if answer.status in (200, 504):
                self.run.fail(f"{self.name} was told {answer.status} by {path} of {len(encoded)} bytes")
            self.world.count(f"told {answer.status} of a body of one byte too much")
            raise NotDone
        return self.read(path, answer)

    async def post_within(self, seconds: float, path: str, body: dict[str, Any], key: str = "") -> None:
        """Sends one request over HTTP or a stream, ignores the response, and disconnects after `seconds` at the
        latest. Raises `NotDone`, `Unknown` or `TimeoutError` if no response arrives."""
        head, data = message("POST", path, json.dumps(body).encode(), {"Idempotency-Key": key} if key else {})
        node = self.any_node()
        wire = await self.stream_to(node) if self.random.random() < 0.5 else None
        async with asyncio.timeout(seconds):
            if wire is None:
                await self._exchange(node, head, data)
            else:
                await self._ask_stream(wire, node, path, body, {"idempotency_key": key} if key else {})

    async def ask_get(self, path: str, node: str = "") -> dict[str, Any]:
        """Sends one GET. Raises `NotDone` or `Unknown` if the request has no result."""
        head, _ = message("GET", path)
        try:
            async with asyncio.timeout(PATIENCE_S):
                answer = await self._exchange(node or self.any_node(), head, b"")
        except TimeoutError:
            raise Unknown from None
        return self.read(path, answer)

    def read(self, path: str, answer: Answer) -> dict[str, Any]:
        """Returns the body of a response. Raises `NotDone` or `Unknown` for an error response."""
        told: dict[str, Any] = answer.json()
        if answer.status == 200 or answer.status in (409, 422):
            return told
        self.world.count(f"told {answer.status} {told.get('reason')}")
        if answer.status == 504:
            raise Unknown
        if answer.status in NOT_DONE:
            raise NotDone
        self.run.fail(f"{self.name} was told {answer.status} by {path}: {answer.body[:200]!r}")
        raise NotDone

    async def _exchange(self, node: str, head: bytes, data: bytes) -> Answer:
        wire = self._idle.pop(node, None)
        is_fresh = wire is None or wire.is_over
        if is_fresh:
            try:
                wire = await Wire.connect(self.world.nodes[node].host.address, CLIENT_PORT)
            except OSError:
                raise NotDone from None
        kept = False
        written = bytearray()
        self.tries.append(Attempt(node, self.now_us, written))
        assert isinstance(wire.transport, Transport)
        if wire.transport.kernel.peer is not None:
            wire.transport.kernel.peer.on_written = written.extend
        try:
            answer = await self._speak(wire, head, data)
            kept = not wire.is_over and answer.headers.get("connection") != "close"
            return answer
        except ConnectionClosed:
            raise Unknown from None
        finally:
            wire.transport.resume_reading()
            if kept and node not in self._idle:
                self._idle[node] = wire
            elif self.random.random() < 0.5 or is_fresh:
                wire.abort()
            else:
                wire.close()

    async def stream_to(self, node: str) -> StreamWire:
        """Returns the client's stream to the node, and opens it if necessary. Raises `NotDone` if that fails."""
        wire = self._streams.get(node)
        if wire is None or wire.is_over:
            address = self.world.nodes[node].host.address
            try:
                wire = self._streams[node] = await StreamWire.connect(address, CLIENT_PORT, self._on_trouble)
            except OSError, ConnectionClosed:
                raise NotDone from None
        return wire

    async def _ask_stream(
        self, wire: StreamWire, node: str, path: str, body: dict[str, Any], options: dict[str, Any]
    ) -> Answer:
        """Like `_exchange`, but over a stream. On cancellation, cancels the request or aborts the whole stream."""
        operation = OPERATIONS.by_path[POST, path]
        if operation.group in NOTHING and self.has("asks_much"):
            # Queue some no-op commands for the same group ahead of the real request.
            for _ in range(self.random.randint(1, 10)):
                wire.ask(*NOTHING[operation.group], {})[1].add_done_callback(lambda answer: answer.exception())
        number, answer = wire.ask(operation.name, body, options)
        self.tries.append(Attempt(node, self.now_us, wire.written_of(number)))
        try:
            return await answer
        except ConnectionClosed:
            raise Unknown from None
        except asyncio.CancelledError:
            if self.random.random() < 0.5:
                wire.withdraw(number)
            else:
                wire.abort()
            raise

    def _on_trouble(self, text: str) -> None:
        self.run.fail(f"{self.name}: {text}")

    async def _speak(self, wire: Wire, head: bytes, data: bytes) -> Answer:
        if self.has("dawdles_reading"):
            wire.transport.pause_reading()
            asyncio.get_running_loop().call_later(self.random.random(), wire.transport.resume_reading)
        if self.has("pipelines"):
            # Pipeline a harmless request in front of the real request.
            wire.get("/healthz").add_done_callback(lambda answer: answer.exception())
        if not self.has("dawdles_writing"):
            return await wire.expect(head + data)
        cut = self.random.randint(1, len(head) + len(data) - 1)
        answer = wire.expect((head + data)[:cut])
        await asyncio.sleep(self.random.random() * 0.3)
        wire.send((head + data)[cut:])
        return await answer
