"""Finds the IP addresses of other nodes, so that a node keeps working while its name server is down or slow.

An address is only a guess, and may lead to another node by now. So the caller must check who responds.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from .hosts import ip_address
from .system.runtime import settle
from .telemetry.logs import SparseLog, get_logger
from .threads import SYSTEM_THREADS

#: Minimum time between two lookups of a name. A leader tries to reach a dead peer far more often.
LOOKUP_PAUSE_S = 0.25
#: A caller of `Lookups.current` waits for a lookup until it is this old.
LOOKUP_PATIENCE_S = 0.5

#: Returns the IP addresses of a host name. Raises OSError if it finds none.
LookUp = Callable[[str], Awaitable[Sequence[str]]]

sparse_log = SparseLog(get_logger("lookups"))


async def look_up(host: str) -> Sequence[str]:
    """Asks the system on a daemon thread. A hanging call of the event loop's `getaddrinfo` would occupy a thread of a
    small shared pool, and the process could not exit before the call returns."""
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[Sequence[str]] = loop.create_future()

    def ask() -> None:
        addresses: list[str] = []
        failure = None
        try:
            found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG)
            addresses = [str(each[4][0]) for each in found]
        except OSError as error:
            failure = error
        except ValueError as error:
            failure = OSError(f"the name is not valid: {error}")
        # The event loop may be closed by now.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(settle, answer, addresses, failure)

    try:
        SYSTEM_THREADS.start(f"look up {host}", ask)
    except RuntimeError as error:
        raise OSError(str(error)) from error
    return await answer


@dataclass(slots=True)
class _Name:
    """What is known about one host name."""

    #: The newest answer of the name server. A failed lookup keeps it.
    found: Sequence[str] = ()
    #: The address at which a node was last reached under this name.
    reached: str = ""
    #: By node id: the address from which that node is connected to this one.
    sources: dict[str, str] = field(default_factory=dict)
    #: The number of failed connections since `reached` was set. Each failure puts another address first.
    failures: int = 0
    #: The newest lookup, its start, and its error. The error is empty after a success.
    lookup: asyncio.Task[None] | None = None
    began_s: float = -inf
    error: str = ""

    def addresses(self) -> list[str]:
        known = list(dict.fromkeys(filter(None, (self.reached, *self.found, *self.sources.values()))))
        first = self.failures % len(known) if known else 0
        turn = known[first:] + known[:first]
        # The addresses race. A source may be a nearby proxy or gateway, which would always beat a distant node.
        return turn[:1] + [each for each in turn[1:] if each == self.reached or each in self.found]


class Lookups:
    """Keeps the addresses of the host names in the settings and in the Raft configurations.

    Each name has at most one lookup at a time. A lookup outlives its caller, so even a slow answer is used.
    """

    def __init__(self, look_up: LookUp = look_up) -> None:
        self._look_up = look_up
        #: The number of failed lookups of each name.
        self.failed: Counter[str] = Counter()
        self._names: dict[str, _Name] = {}

    async def kept(self, host: str) -> Sequence[str]:
        """Returns the addresses to try, in order. Waits for a lookup only if none is known. Raises OSError."""
        name = self._name(host)
        lookup = self._refresh(host, name)
        if not name.addresses():
            await asyncio.wait([lookup])
        if addresses := name.addresses():
            return addresses
        raise socket.gaierror(socket.EAI_FAIL, name.error)

    async def current(self, host: str) -> Sequence[str]:
        """Returns the answer of the name server, or the kept addresses if it fails or is slow. Raises OSError."""
        name = self._name(host)
        lookup = self._refresh(host, name)
        patience_s = name.began_s + LOOKUP_PATIENCE_S - asyncio.get_running_loop().time()
        if not lookup.done() and patience_s > 0:
            await asyncio.wait([lookup], timeout=patience_s)
        return name.found if lookup.done() and not name.error else await self.kept(host)

    def has_moved(self, host: str, address: str) -> bool:
        """Returns True if the newest answer for a name lacks `address`. Starts a lookup for a later call."""
        if ip_address(host) is not None:
            return False
        name = self._name(host)
        self._refresh(host, name)
        return bool(name.found) and not name.error and address not in name.found

    def on_reached(self, host: str, address: str) -> None:
        """Records that the wanted node has responded at `address`. Later connections try that address first."""
        name = self._name(host)
        name.reached, name.failures = address, 0

    def on_not_reached(self, host: str) -> None:
        """Makes the next connection begin with another address. The first may lead to a node that refuses it."""
        self._name(host).failures += 1

    def set_source(self, host: str, node: str, address: str) -> None:
        """Records the address from which a node with this name is connected, or "" if it is not connected.

        A node that starts while the name server is down knows no other address of its peers.
        """
        self._name(host).sources[node] = address

    async def close(self) -> None:
        lookups = [name.lookup for name in self._names.values() if name.lookup is not None]
        for lookup in lookups:
            lookup.cancel()
        await asyncio.gather(*lookups, return_exceptions=True)

    def _name(self, host: str) -> _Name:
        return self._names.setdefault(host, _Name())

    def _refresh(self, host: str, name: _Name) -> asyncio.Task[None]:
        """Starts a lookup if one is due. Returns the newest lookup."""
        now_s = asyncio.get_running_loop().time()
        if name.lookup is None or (name.lookup.done() and now_s - name.began_s >= LOOKUP_PAUSE_S):
            name.began_s, name.lookup = now_s, asyncio.create_task(self._ask(host, name), name=f"look up {host}")
        return name.lookup

    async def _ask(self, host: str, name: _Name) -> None:
        try:
            found = await self._look_up(host)
        except OSError as error:
            name.error = error.strerror or str(error)
            self.failed[host] += 1
            sparse_log.warning("cannot look up a host name", host, host=host, error=name.error, kept=name.addresses())
            return
        name.error = ""
        # Many name servers rotate their answers. A stable order lets `failures` reach every address.
        if set(found) != set(name.found):
            name.found = found
