"""The base class of `Client`: its connections, lock owner names, background tasks and shutdown.

Connections and tasks belong to one process and one event loop. After a fork, or in a new event loop, the client
resets them automatically, so the application can keep using the same client.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from secrets import token_hex
from types import TracebackType
from typing import Any, Self
from weakref import WeakKeyDictionary, WeakSet

from .._connection.breaker import Breaker, RejectedKeys
from .._connection.ca_file import ca_file_of
from .._connection.calls import Calls
from .._connection.link import OnLost, ParseFloat
from .._connection.nodes import Nodes
from .._locking.acquisitions import Acquisitions
from .._locking.hold_checks import HoldChecker
from .._locking.owners import Owners
from .._locking.renewals import Renewer
from .._runtime.awaiting import methods_must_be_awaited
from .._runtime.system_threads import original
from .._runtime.tasks import Background
from .._values.arguments import addresses_of, key_of, seconds, token_of
from .hooks import Hooks, middleware_of
from .isolation import Isolation

#: Default timeout of a call, long enough for a leader election. A blocking call adds its `wait` argument to this.
TIMEOUT_SECONDS = 10.0
#: How long `close` waits for pending background requests.
CLOSE_SECONDS = 2.0
#: The part of that time in which `close` waits for the responses of cancelled requests.
CANCELLED_SECONDS = 0.5
#: A circuit breaker tests whether a service is back by requesting this cache key or lock, with this TTL.
PROBE_KEY = "mufakat:look"
PROBE_TTL_SECONDS = 1.0
#: When the event loop shuts down, async generators get this many loop iterations to start their last requests.
SHUTDOWN_ITERATIONS = 5


class Holder:
    """Base class of held locks, consumers and lease renewals. The client reports lost connections and its close."""

    def on_lost(self) -> None:
        """Called when a connection is lost, and after the client has closed."""

    def on_closed(self) -> None:
        """Called at the start of `Client.close`, while requests can still be sent."""


@methods_must_be_awaited
class ClientBase:
    """The state that the locks, queues and caches of one `Client` share."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        token: str | None = None,
        timeout: float = TIMEOUT_SECONDS,
        name: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        middleware: Iterable[Hooks] = (),
        parse_float: ParseFloat | None = None,
    ) -> None:
        self._given_name = name
        self._trust = ca_file_of(ca)
        self._parse_float = parse_float
        self._addresses = addresses_of(addresses)
        self._headers = {} if token_of(token) is None else {"Authorization": f"Bearer {token}"}
        self._timeout = seconds(timeout, "timeout", above=True)
        self.middleware: tuple[Hooks, ...] = middleware_of(middleware)
        self.refused_values: RejectedKeys = RejectedKeys()
        #: The `Handler` of each worker that `Client.run` starts. This layer may not import that class.
        self.workers: list[Any] = []
        #: A worker's child process imports these first. They may set up what the module of its function needs.
        self.entry_modules: list[str] = []
        self._begin()
        _clients.add(self)

    def _begin(self) -> None:
        """Creates new owner names, idempotency keys and connections, which no other process shares."""
        self.name: str = self._given_name or f"{socket.gethostname()}-{os.getpid()}"
        #: Held locks and consumers. A dict keeps their order, so that a simulated test is deterministic.
        self.holders: WeakKeyDictionary[Holder, None] = WeakKeyDictionary()
        # The callback must not reference `self`, so that an unused client is garbage-collected and disconnects.
        holders = self.holders

        def on_lost() -> None:
            for each in tuple(holders):
                each.on_lost()

        #: `calls`, for a thread without the event loop.
        self.unbound_calls: Calls = self._calls_to({}, on_lost)
        self.owners: Owners = Owners(f"{self.name}-{token_hex(3)}")
        self.background: Background = Background()
        self._acquisitions = Acquisitions()
        self.hold_checker: HoldChecker = HoldChecker(self.background)
        self.renewer: Renewer = Renewer(self.unbound_calls, self.background)
        self.isolation: Isolation = Isolation()
        # A breaker's test request takes a lock, or a lease on a missing cache key. Both expire without a release.
        probe = {"key": PROBE_KEY, "lease_ttl": PROBE_TTL_SECONDS}
        self.cache_breaker: Breaker = Breaker(self.unbound_calls, "The cache", "cache.get", probe)
        probe = {"key": PROBE_KEY, "client_id": PROBE_KEY, "ttl": PROBE_TTL_SECONDS}
        self.lock_breaker: Breaker = Breaker(self.unbound_calls, "The lock service", "lock.acquire", probe)
        #: The event loop that owns this state. The first call sets it.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._with_loop: AsyncGenerator[None] | None = None

    def new_calls(self) -> Calls:
        """Returns a request sender with connections of its own. Another thread may use it in its own event loop."""
        return self._calls_to(self.unbound_calls.nodes.learned, None)

    def _calls_to(self, learned: Mapping[str, str | None], on_lost: OnLost | None) -> Calls:
        nodes = Nodes(self._addresses, self._headers, self._parse_float, self._trust, on_lost, learned)
        return Calls(nodes, self._timeout)

    @property
    def calls(self) -> Calls:
        """The request sender. Reading this property binds the client to the running event loop.

        Raises:
            RuntimeError: the client belongs to another event loop that is not closed.
        """
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._bind_to(loop)
        return self.unbound_calls

    def acquiring(self) -> AbstractContextManager[None]:
        """Encloses the acquisition of a lock, so that `close` ends it."""
        # In a new event loop, reading `calls` replaces the closed `_acquisitions`.
        _ = self.calls
        return self._acquisitions.running()

    def _bind_to(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._loop is not None:
            if not self._loop.is_closed():
                raise RuntimeError(
                    "This client belongs to another event loop, which is not closed. Create one client per loop, or "
                    "use `mufakat.sync`, where all threads can share one client."
                )
            self._begin()
        self._loop = loop
        # `asyncio.run` closes all async generators at shutdown. This generator uses that hook to close the client.
        self._with_loop = self._close_with_loop(self.unbound_calls)
        with suppress(StopIteration):
            self._with_loop.asend(None).send(None)

    async def _close_with_loop(self, calls: Calls) -> AsyncGenerator[None]:
        try:
            yield
        finally:
            # A forked child has new `calls`, and must not close the connections of its parent.
            if calls is self.unbound_calls and not calls.nodes.is_closed:
                await _wait_for_last_calls(calls)
                await self.close()

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any] | None = None,
        *,
        changes: bool = True,
        wait: float = 0.0,
        key: str | None = None,
    ) -> dict[str, Any]:
        """Calls any operation of the HTTP API by its name, with the usual retries. Use it if no method exists::

            status = await mk.ask("lock.status", {"key": "invoice:42"}, changes=False)

        Args:
            body: the fields of the request.
            changes: False for a read-only operation.
            wait: the value of the `wait` field in `body`, if there is one.
            key: the idempotency key, 1 to 128 printable ASCII characters. By default, a new key is generated.

        Returns:
            The response body, in which `ok` may be false.

        Raises:
            MufakatError: the cluster has rejected the request, or has not responded in time.
        """
        wait = seconds(wait, "wait")
        return await self.calls.ask(operation, body or {}, changes=changes, wait=wait, key=key_of(key))

    async def close(self) -> None:
        """Releases held locks, requeues buffered messages, finishes pending background requests, and disconnects.

        A task that waits for a lock gets `Unavailable`.
        """
        calls = self.calls
        await self._acquisitions.close()
        for each in tuple(self.holders):
            each.on_closed()
        await self.wait_requests(CLOSE_SECONDS)
        self.background.cancel()
        await self.cache_breaker.close()
        await self.lock_breaker.close()
        await calls.nodes.close()

    async def wait_requests(self, seconds: float) -> None:
        """Waits up to `seconds` for the background requests.

        A cancelled request may still deliver a message or grant a lock. A background request undoes that, so the
        responses of the cancelled requests must arrive first.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + seconds
        await self.calls.nodes.wait_cancelled(min(seconds, CANCELLED_SECONDS))
        await self.background.wait(max(until_s - loop.time(), 0.0))

    async def see_through(self, work: Coroutine[Any, Any, object], seconds: float) -> None:
        """Runs `work` in the background and waits up to `seconds` for it. Cancelling the caller does not stop it."""
        task = self.background.start(work, "mufakat finishes a request")
        await asyncio.wait({task}, timeout=seconds)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


def send_from_thread(client: ClientBase, requests: Callable[[Calls], Awaitable[object]]) -> None:
    """Runs `requests` with a new event loop and new connections, because the client's loop may be blocked."""

    async def send() -> None:
        calls = client.new_calls()
        try:
            await requests(calls)
        finally:
            await calls.nodes.close()

    # gevent's selector would run a hub in this thread, which can crash an interpreter that is exiting.
    selector = original("selectors", "DefaultSelector")()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        runner.run(send())


async def _wait_for_last_calls(calls: Calls) -> None:
    """Waits for requests that async generators send while the loop closes them, such as the release of a lock."""
    for _ in range(SHUTDOWN_ITERATIONS):
        await asyncio.sleep(0)
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_SECONDS):
            await calls.wait_idle()


_clients: WeakSet[ClientBase] = WeakSet()
#: In a forked child: references to the parent's client state. If it were freed, the parent's connections would close.
_inherited: list[object] = []


def _on_forked() -> None:
    for each in tuple(_clients):
        _inherited.append((each.unbound_calls, each._with_loop))
        each._begin()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
