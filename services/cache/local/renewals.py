"""Renews the fill leases of clients that are computing a value, and ends the lease of a disconnected client.

A client keeps one `cache.renew` request open while it computes. That needs nothing from a busy process, and the
operating system closes the connection if the process dies. The node then shortens the lease to `GRACE_MS`.

A living client may also lose its connection. It repeats the request at another node, and the shortening can arrive
after that. So an open request renews its lease whenever the lease has become too short.
"""

import asyncio
from contextlib import suppress

from mufakat_server.common.system.runtime import Background
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.replicated.cancellations import Cancellations
from mufakat_server.services.base.replicated.envelope import propose

from ..replica import CacheReplica
from ..replicated.commands import RenewLeases
from ..replicated.store import LEASE_ENDED_TOPIC, LEASE_RENEWED_TOPIC
from ..replicated.tables.fill_leases import KEY_BYTES_PER_WEIGHT

#: After a disconnect, the client has this long to repeat its request.
GRACE_MS = 2_000
#: A lease may be this much shorter than requested. A quick computation then needs no log entry for its renewal.
TOLERANCE_MS = 500
#: Maximum number of open requests per node.
OPEN_MAX = 20_000


class Renewals:
    """The open `cache.renew` requests of one node."""

    def __init__(self, node: CacheReplica, background: Background) -> None:
        self._node = node
        #: By key: one event per open request, which is set when the lease may have changed.
        self._open: dict[str, list[asyncio.Event]] = {}
        self.count = 0
        self._abandoned: Cancellations[tuple[str, int]] = Cancellations(
            node,
            lambda leases: RenewLeases(leases, GRACE_MS),
            background,
            size_of=lambda lease: 1 + len(lease[0]) // KEY_BYTES_PER_WEIGHT,
        )
        node.subscribe(LEASE_ENDED_TOPIC, self._wake)
        node.subscribe(LEASE_RENEWED_TOPIC, self._wake)
        node.subscribe(RESTORED_TOPIC, self._wake_all)
        node.subscribe(CLOSED_TOPIC, self._wake_all)

    async def renew(self, key: str, token: int, *, lease_ms: int, wait_s: float, deadline_ms: int) -> int | None:
        """Keeps the lease for `wait_s`, and for `lease_ms` after that. Returns its remaining milliseconds when the
        wait is over, or None as soon as the lease has ended.

        Raises:
            ApiError: 429 if this node has too many open requests.
            RaftError: see `RaftReplica.propose`.
        """
        node = self._node
        if node.applied_index() < token:
            # Another node may have granted the lease.
            await node.read_index(deadline_ms)
        if not wait_s:
            await propose(node, RenewLeases(((key, token),), lease_ms), deadline_ms=deadline_ms)
            return self._left_ms(key, token)
        if self.count >= OPEN_MAX:
            detail = f"{OPEN_MAX} renewals are open at this node; try another node or retry later."
            raise refused("quota", detail, limit="node_renewals_max", limit_value=OPEN_MAX)
        changed = asyncio.Event()
        self._open.setdefault(key, []).append(changed)
        self.count += 1
        try:
            return await self._keep(key, token, lease_ms, wait_s, deadline_ms, changed)
        except asyncio.CancelledError:
            if node.closed is None and node.machine.has_state and (self._left_ms(key, token) or 0) > GRACE_MS:
                self._abandoned.add(key, (key, token))
            raise
        finally:
            self.count -= 1
            self._open[key].remove(changed)
            if not self._open[key]:
                del self._open[key]

    async def _keep(
        self, key: str, token: int, lease_ms: int, wait_s: float, deadline_ms: int, changed: asyncio.Event
    ) -> int | None:
        loop = asyncio.get_running_loop()
        until_s = loop.time() + wait_s
        while (left_ms := self._left_ms(key, token)) is not None and loop.time() < until_s:
            if self._node.closed is not None:
                raise self._node.closed
            changed.clear()
            needed_ms = round(1000 * (until_s - loop.time())) + lease_ms
            # A client gives up its lease by shortening it to 1 ms.
            if 1 < left_ms < needed_ms - TOLERANCE_MS:
                await propose(self._node, RenewLeases(((key, token),), needed_ms), deadline_ms=deadline_ms)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until_s):
                    await changed.wait()
        return left_ms

    def _left_ms(self, key: str, token: int) -> int | None:
        lease = self._node.machine.inner.store.fill_lease(key)
        if lease is None or lease.token != token:
            return None
        return max(0, lease.expires_at - self._node.cluster_time_ms())

    def _wake(self, key: str) -> None:
        for changed in self._open.get(key, ()):
            changed.set()

    def _wake_all(self, _: object) -> None:
        for key in self._open:
            self._wake(key)
