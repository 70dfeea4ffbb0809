"""Creates, renews, finds and removes bindings for one kombu connection.

A binding routes the messages of an exchange to a queue. The cluster stores the bindings of an exchange as labels
(metadata) of empty helper queues, called *pages*. Senders do not cache bindings: each lookup reads the cluster.

A *lease* is an expiry time that the connection renews, so that a crashed program leaves nothing behind. Bindings of
exclusive and auto-delete queues have a lease. So do *plain* bindings, whose exchange, key and queue have the same
name. Celery creates a plain binding for every queue name. All other bindings are permanent.
"""

import asyncio
from collections.abc import Callable, Container
from dataclasses import dataclass
from math import inf
from time import monotonic, time

from kombu.exceptions import ChannelError

import mufakat

from ...errors import MufakatError, Overloaded, Refused
from ..shared import logger
from . import binding_store as store
from .binding_store import Binding, Pages

#: Lease for exclusive and auto-delete queues. It is long, to tolerate clock skew and outages of the cluster.
LEASE_SECONDS = 600.0
#: Lease of a plain binding. Without it, pages for generated queue names would pile up to the cluster's queue limit.
PLAIN_LEASE_SECONDS = 7 * 86_400.0
#: A lease is renewed when less than this share of it is left.
RENEWED_SHARE = 2 / 3
CHECK_SECONDS = 30.0
#: Minimum interval between two sweeps by one connection. A sweep removes the expired bindings of all exchanges.
SWEEP_SECONDS = 3_600.0


@dataclass(slots=True)
class Lease:
    """The lease of a binding that this connection declared. A permanent binding has one only until it is stored."""

    #: The duration of the lease. It is infinite for a permanent binding.
    seconds: float
    #: The Unix time until which the cluster keeps the binding. 0 if the binding was never stored.
    until_s: float = 0.0

    @property
    def is_over(self) -> bool:
        return self.until_s <= time()

    def is_fresh(self, until_s: float) -> bool:
        """Returns True if a lease that ends at `until_s` needs no renewal yet."""
        return until_s - time() >= self.seconds * RENEWED_SHARE


class Bindings:
    """The bindings of the cluster, as one connection uses them. All methods run in the client's event loop.

    Args:
        prefix: precedes the name of each queue in the cluster.
        consumed: the queues that the connection currently consumes from.
    """

    def __init__(self, prefix: str, consumed: Container[str]) -> None:
        self._prefix = prefix
        self._consumed = consumed
        #: Exchange -> binding -> lease. Each `Binding` key has `until_s=None`; the end time is in the `Lease`.
        self._leases: dict[str, dict[Binding, Lease]] = {}
        #: Prevents a renewal from restoring a binding that this connection is removing.
        self._lock = asyncio.Lock()
        self._swept_s = -inf

    async def of(self, client: mufakat.Client, exchange: str) -> list[Binding]:
        entries = store.entries_in(await store.read(client, self._prefix, exchange))
        # Add this connection's own bindings that are expired or were never stored. The program still relies on them.
        own = [binding for binding, lease in self._leases.get(exchange, {}).items() if lease.is_over]
        return [*(entry.binding for entry in entries if entry.binding.is_active), *own]

    async def has_queue(self, client: mufakat.Client, queue: str) -> bool:
        """Returns True if any program has bound the queue to an exchange."""
        entries = store.entries_in(await store.read_all(client, self._prefix))
        return any(entry.binding.queue == queue and entry.binding.is_active for entry in entries)

    async def add(self, client: mufakat.Client, exchange: str, binding: Binding, seconds: float) -> None:
        """Stores a binding with a lease of `seconds`. An infinite lease makes the binding permanent."""
        async with self._lock:
            pages = await store.read(client, self._prefix, exchange)
            # A new exchange needs a new page. Sweep on that occasion, so that unused pages do not accumulate.
            is_new = not any(pages.values())
            try:
                if is_new and monotonic() - self._swept_s >= SWEEP_SECONDS:
                    self._swept_s = monotonic()
                    await store.sweep(client, self._prefix)
                await self._store(client, exchange, pages, binding, Lease(seconds))
            except Refused as error:
                # Ignore `forbidden`: read-only programs also declare queues, to count messages or get broadcasts.
                if error.reason != "forbidden":
                    raise

    async def unbind(self, client: mufakat.Client, exchange: str, key: str, queue: str) -> None:
        def matches(binding: Binding) -> bool:
            return (binding.key, binding.queue) == (key, queue)

        async with self._lock:
            await self._remove(client, await store.read(client, self._prefix, exchange), [exchange], matches)

    async def remove_queue(self, client: mufakat.Client, queue: str) -> None:
        """Removes all bindings of a queue, including those that other programs have made."""
        async with self._lock:
            pages = await store.read_all(client, self._prefix)
            await self._remove(client, pages, [*self._leases], lambda it: it.queue == queue)

    async def remove_exchange(self, client: mufakat.Client, exchange: str) -> None:
        async with self._lock:
            await store.clear(client, await store.read(client, self._prefix, exchange))
            self._leases.pop(exchange, None)

    async def release(self, client: mufakat.Client) -> None:
        """Forgets all leases, and removes the bindings of this connection's exclusive queues.

        The binding of an auto-delete queue stays until its lease ends, because other programs may use it.
        """
        async with self._lock:
            leases, self._leases = self._leases, {}
            for exchange, held in leases.items():
                if owned := [binding for binding in held if binding.owner]:
                    pages = await store.read(client, self._prefix, exchange)
                    await store.remove(client, (copy for each in owned for copy in store.copies_in(pages, each)))

    async def keep(self, client: mufakat.Client) -> None:
        """Renews the leases until the task is cancelled or the client is closed."""
        while not client.calls.nodes.is_closed:
            await asyncio.sleep(CHECK_SECONDS)
            for exchange in tuple(self._leases):
                try:
                    async with self._lock:
                        await self._renew(client, exchange)
                except (MufakatError, ChannelError) as error:
                    logger.warning("cannot renew the bindings of exchange %r, will retry: %s", exchange, error)

    async def _renew(self, client: mufakat.Client, exchange: str) -> None:
        for binding, lease in tuple(self._leases.get(exchange, {}).items()):
            if lease.is_fresh(lease.until_s) or (binding.is_plain and binding.queue not in self._consumed):
                continue
            pages = await store.read(client, self._prefix, exchange)
            if lease.is_over or store.copies_in(pages, binding):
                await self._store(client, exchange, pages, binding, lease)
            else:
                # The binding is gone although it has not expired, so another program has removed it on purpose.
                del self._leases[exchange][binding]

    async def _store(
        self, client: mufakat.Client, exchange: str, pages: Pages, binding: Binding, lease: Lease
    ) -> None:
        lease.until_s = max((copy.binding.end_s for copy in store.copies_in(pages, binding)), default=0.0)
        if not lease.is_fresh(lease.until_s):
            until_s = time() + lease.seconds
            leased = binding.until(until_s if until_s < inf else None)
            try:
                await store.write(client, self._prefix, exchange, pages, leased)
                lease.until_s = until_s
            except Overloaded as error:
                # Plain queues and broadcasts also work without a stored binding, if the cluster is full.
                is_optional = binding.is_plain or not binding.queue
                if error.reason != "quota" or not is_optional:
                    raise
                logger.warning("other programs cannot see a binding of exchange %r yet: %s", exchange, error)
        if lease.until_s < inf:
            self._leases.setdefault(exchange, {})[binding] = lease
        else:
            self._leases.get(exchange, {}).pop(binding, None)

    async def _remove(
        self, client: mufakat.Client, pages: Pages, exchanges: list[str], matches: Callable[[Binding], bool]
    ) -> None:
        await store.remove(client, (entry for entry in store.entries_in(pages) if matches(entry.binding)))
        for exchange in exchanges:
            held = self._leases.pop(exchange, {})
            if left := {binding: lease for binding, lease in held.items() if not matches(binding)}:
                self._leases[exchange] = left
