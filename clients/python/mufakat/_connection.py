"""What one application has of a cluster: names, connections, and what ends with them.

The rule of the file: connections and tasks belong to one process and to one event loop. In the next one a client
begins anew, and nobody has to make another one for that.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from secrets import token_hex
from types import TracebackType
from typing import Any, Self
from weakref import WeakKeyDictionary, WeakSet

from mufakat._arguments import addresses_of, key_of, seconds, token_of, trusting
from mufakat._breaker import Breaker, RefusedValues
from mufakat._calls import Calls
from mufakat._isolation import Isolation
from mufakat._link import ParseFloat
from mufakat._nodes import Nodes
from mufakat._tasks import Background
from mufakat._threads import THREAD
from mufakat.errors import Deadlock

#: How long a call may take beyond what it lets the cluster wait: enough for an election.
TIMEOUT_SECONDS = 10.0
#: How long a client that is closed waits for what it still has to say.
CLOSE_SECONDS = 2.0
#: What a client asks for that looks whether a group helps, and how long it has that.
LOOK_NAME = "mufakat:look"
LOOK_TTL_SECONDS = 1.0
#: Of a loop that ends: until all its generators have asked what they want to.
TURNS_TO_ASK = 5


class Owners:
    """Under which name each task asks, or each thread of a program without asyncio.

    Whoever waits while it holds something must have one name, or the cluster could see no deadlock. It does not ask
    by it for a lock that the cluster may still have for it: a release that is late would end this time's hold.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._numbers = 0
        #: Of each that holds locks or waits for one: its name, what it holds, and what the cluster may have by it.
        self._asking: WeakKeyDictionary[object, tuple[str, set[str], set[str]]] = WeakKeyDictionary()

    def begin(self, asker: object, keys: Sequence[str]) -> str:
        """The name under which `asker` asks for all of these.

        Raises:
            Deadlock: it holds one of the locks itself. Nothing has begun.
        """
        owner, held, asked = self._asking.get(asker, ("", set[str](), set[str]()))
        for key in keys:
            if key in held:
                raise Deadlock(f"You hold `{key}` here already, and would wait for yourself.", reason="deadlock")
        if not held or not asked.isdisjoint(keys):
            self._numbers += 1
            owner, asked = f"{self._name}-{self._numbers}", set[str]()
        held.update(keys)
        asked.update(keys)
        self._asking[asker] = owner, held, asked
        return owner

    def end(self, asker: object, key: str) -> None:
        """It holds the lock no more, nor waits for it."""
        if asker in self._asking:
            self._asking[asker][1].discard(key)

    def on_free(self, asker: object, key: str, owner: str) -> None:
        """The cluster says that this name has nothing of the lock."""
        name, _, asked = self._asking.get(asker, ("", set[str](), set[str]()))
        if name == owner:
            asked.discard(key)


def asker() -> object:
    """Who asks for a lock now."""
    return THREAD.get() or asyncio.current_task()


class Holder:
    """Who has something of the cluster for as long as the client is there."""

    def on_lost(self) -> None:
        """A connection is lost, or the client was closed."""

    def on_closed(self) -> None:
        """The client is closed, and can ask a last time."""


class Connection:
    """See the module. Locks, queues and the cache begin at a `Client`, which is one."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        token: str | None = None,
        timeout: float = TIMEOUT_SECONDS,
        name: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        parse_float: ParseFloat | None = None,
    ) -> None:
        self._given_name = name
        self._trust = trusting(ca)
        self._parse_float = parse_float
        self._addresses = addresses_of(addresses)
        self._headers = {} if token_of(token) is None else {"Authorization": f"Bearer {token}"}
        self._timeout = seconds(timeout, "timeout", above=True)
        self.refused_values: RefusedValues = RefusedValues()
        #: What `Client.run` runs.
        self.workers: list[Callable[[], Coroutine[Any, Any, None]]] = []
        self._begin()
        _connections.add(self)

    def _begin(self) -> None:
        """Have names, keys and connections that no other process has."""
        self.name: str = self._given_name or f"{socket.gethostname()}-{os.getpid()}"
        #: In the order in which they began: a simulation ends them in the same one each time.
        self.holders: WeakKeyDictionary[Holder, None] = WeakKeyDictionary()
        # Connections are not to keep the client: one that nobody has any more hangs up.
        holders = self.holders

        def on_lost() -> None:
            for each in tuple(holders):
                each.on_lost()

        nodes = Nodes(self._addresses, self._headers, self._parse_float, self._trust, on_lost)
        self._calls = Calls(nodes, self._timeout)
        self.owners: Owners = Owners(f"{self.name}-{token_hex(3)}")
        self.background: Background = Background()
        self.isolation: Isolation = Isolation()
        # A look takes what nobody wants, a lease or a lock, and that ends by itself.
        look = {"key": LOOK_NAME, "lease_ttl": LOOK_TTL_SECONDS}
        self.cache_breaker: Breaker = Breaker(self._calls, "The cache", "cache.get", look)
        look = {"key": LOOK_NAME, "client_id": LOOK_NAME, "ttl": LOOK_TTL_SECONDS}
        self.lock_breaker: Breaker = Breaker(self._calls, "The lock service", "lock.acquire", look)
        #: To which all this belongs, once something was asked.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._with_loop: AsyncGenerator[None, None] | None = None

    @property
    def calls(self) -> Calls:
        """What asks the cluster, in the loop that runs.

        Raises:
            RuntimeError: the client belongs to another loop, which may go on.
        """
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._belong_to(loop)
        return self._calls

    def _belong_to(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._loop is not None:
            if not self._loop.is_closed():
                raise RuntimeError(
                    "This client belongs to another event loop, which is not closed. Make a client for each loop, or "
                    "use `mufakat.sync`: one client serves all threads there."
                )
            self._begin()
        self._loop = loop
        # A loop that ends in good order, as that of `asyncio.run` does, ends the generators that began in it.
        self._with_loop = self._close_with_loop(self._calls)
        with suppress(StopIteration):
            self._with_loop.asend(None).send(None)

    async def _close_with_loop(self, calls: Calls) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            # A process that was forked in the loop leaves them to its parent.
            if calls is self._calls and not calls.nodes.is_closed:
                await _end_of(calls)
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
        """Any operation of the reference, such as `lock.status`, tried again as all calls are.

        Args:
            body: its fields.
            changes: False for one that only reads.
            wait: the `wait` that the body has.
            key: the idempotency key, of 1 to 128 printable ASCII characters; None: one is made for this call.

        Returns:
            The answer, whose `ok` may be false.

        Raises:
            MufakatError: see `errors`.
        """
        wait = seconds(wait, "wait")
        return await self.calls.ask(operation, body or {}, changes=changes, wait=wait, key=key_of(key))

    async def close(self) -> None:
        """Give back the locks that are still held and the messages that were not begun, say what else is left to be
        said, and hang up."""
        calls = self.calls
        for each in tuple(self.holders):
            each.on_closed()
        await self.background.finish(CLOSE_SECONDS)
        await self.cache_breaker.close()
        await self.lock_breaker.close()
        await calls.nodes.close()

    async def see_through(self, work: Coroutine[Any, Any, object], seconds: float) -> None:
        """Do this also where the caller is cancelled, who waits for it at most so long."""
        task = self.background.start(work, "mufakat ends what its caller began")
        await asyncio.wait({task}, timeout=seconds)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


async def _end_of(calls: Calls) -> None:
    """A program's own generators end at the same moment, and may have something to ask still."""
    for _ in range(TURNS_TO_ASK):
        await asyncio.sleep(0)
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_SECONDS):
            await calls.wait_end()


#: All of this process.
_connections: WeakSet[Connection] = WeakSet()
#: What clients had in the process from which this one was forked. It is used there, so nothing may clean it up here.
_of_parent: list[object] = []


def _on_forked() -> None:
    for each in tuple(_connections):
        _of_parent.append((each._calls, each._with_loop))
        each._begin()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
