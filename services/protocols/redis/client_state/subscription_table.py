"""Maintains the replicated table of the subscriptions and blocked commands of Redis clients.

A row maps (node, kind, name) to a number. If the kind is a Pub/Sub channel or pattern, the number counts the node's
subscribers. If it is a key that commands such as `BLPOP` wait for, the number is an arrival time (see the module
`waiters`). Rows of disconnected nodes are ignored. A node compares its rows with its own numbers after each
log entry that changes the rows, and after loading a snapshot. This repairs the rows after a restart or a lost entry.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from mufakat_server.common.system.runtime import settle
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import RESTORED_TOPIC
from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.room import SHORTAGES
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import SUBSCRIPTIONS_TOPIC, SetSubscriptions
from mufakat_server.services.cache.replicated.room import spare_bytes
from mufakat_server.services.cache.replicated.subscriptions import NAME_OVERHEAD_BYTES, Subscriptions

from ..resp.replies import RedisError

#: The memory limit for a node's subscriptions and blocked commands.
WAITING_BYTES_MAX = 128 << 20
#: The table may reach this size in any room, because workers subscribe to channels when they start.
RESERVE_BYTES = 1 << 20
#: A log entry takes no further row once it has this many rows, or its names have this many bytes.
ROWS_PER_ENTRY_MAX, ENTRY_BYTES = 500, 256 << 10


class SubscriptionTable:
    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._node = replica_of(context)
        #: Set once the latest local subscription has its log position (`services.protocols.redis.pubsub.channels`).
        #: New rows wait for this event. Otherwise `PUBLISH` could count a subscriber that does not get the message.
        self.positioned = asyncio.Event()
        self.positioned.set()
        #: This node's current numbers by kind and name. A row is *dirty* if the table's copy may be outdated.
        self._numbers: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        self._dirty: dict[tuple[int, bytes], None] = {}
        #: One future for each waiting call of `flush`.
        self._flushes: list[asyncio.Future[None]] = []
        self._is_sending = False
        self._bytes = 0
        self._node.subscribe(SUBSCRIPTIONS_TOPIC, self._on_applied)
        self._node.subscribe(RESTORED_TOPIC, self._on_restored)
        if self._node.machine.has_state:
            self._on_restored(None)

    @property
    def replicated(self) -> Subscriptions:
        return self._node.machine.inner.store.subscriptions

    def rows(self, kind: int) -> Iterator[tuple[str, dict[bytes, int]]]:
        """Yields (node id, {name: number}) for the rows of this kind, for this node and each connected peer."""
        yield self._node.id, self._numbers[kind]
        if tables := self.replicated.tables:
            for node in self._node.connected_peers():
                if (node, kind) in tables:
                    yield node, tables[node, kind]

    def own(self, kind: int) -> Mapping[bytes, int]:
        return self._numbers[kind]

    def reserve(self, names: Iterable[bytes]) -> None:
        """Counts the memory for a client that waits for these names. Raises `RedisError` at the limit."""
        size = _bytes_of(names)
        if self._bytes + size > WAITING_BYTES_MAX:
            raise RedisError(
                f"OOM this node limits subscriptions and blocked commands to {WAITING_BYTES_MAX} bytes; end some, or "
                "use another node"
            )
        self._bytes += size

    def check_room(self, kind: int, names: Iterable[bytes]) -> None:
        """Raises `RedisError` if the group's room has no space for new rows with these names. Blocked commands skip
        this check, because workers need them to empty a queue. Their rows may be unused, so they do not count."""
        machine = self._node.machine
        if not machine.has_state or (room := machine.limits.room) is None:
            return
        store, growth = machine.inner.store, _bytes_of(name for name in names if name not in self._numbers[kind])
        if growth and self.replicated.subscribed_bytes + growth > max(RESERVE_BYTES, spare_bytes(store, room)):
            _, limit = room.lowest()
            raise RedisError(f"OOM no space for a new channel or pattern. {SHORTAGES[limit]}")

    def release(self, names: Iterable[bytes]) -> None:
        self._bytes -= _bytes_of(names)

    def set(self, kind: int, name: bytes, number: int) -> None:
        """Changes a row of this node in the background. The number 0 removes it."""
        if number:
            self._numbers[kind][name] = number
        else:
            self._numbers[kind].pop(name, None)
        self._dirty[kind, name] = None
        self.send()

    async def flush(self) -> None:
        """Waits until all earlier changes are replicated, or until the replication has failed."""
        if self._is_sending:
            self._flushes.append(asyncio.get_running_loop().create_future())
            await self._flushes[-1]

    def send(self) -> None:
        """Starts to replicate the dirty rows. Call this periodically, because a failed attempt is not repeated."""
        if self._dirty and not self._is_sending:
            self._is_sending = True
            self._context.background.start("replicate subscriptions", self._send())

    async def _send(self) -> None:
        try:
            while self._dirty:
                flushes, rows, self._dirty = len(self._flushes), iter(self._dirty), {}
                while some := _take_entry(rows):
                    try:
                        await self._replicate(some)
                    except RaftError:
                        self._dirty.update(dict.fromkeys([*some, *rows]))
                        return
                self._settle(flushes)
        finally:
            self._is_sending = False
            self._settle(len(self._flushes))

    async def _replicate(self, rows: list[tuple[int, bytes]]) -> None:
        own, tables = self._node.id, self.replicated.tables
        wanted = [(kind, name, self._numbers[kind].get(name, 0)) for kind, name in rows]
        items = tuple(row for row in wanted if tables.get((own, row[0]), {}).get(row[1], 0) != row[2])
        if items:
            await self.positioned.wait()
            await propose(self._node, SetSubscriptions(own, items), deadline_ms=ENDLESS)

    def _settle(self, count: int) -> None:
        for future in self._flushes[:count]:
            settle(future, None)
        del self._flushes[:count]

    def _on_applied(self, command: SetSubscriptions) -> None:
        if command.node == self._node.id:
            for kind, name, number in command.items:
                if self._numbers[kind].get(name, 0) != number:
                    self._dirty[kind, name] = None
            self.send()

    def _on_restored(self, _: object) -> None:
        self._dirty.update(dict.fromkeys((kind, name) for kind, names in self._numbers.items() for name in names))
        for (node, kind), table in self.replicated.tables.items():
            if node == self._node.id:
                self._dirty.update(dict.fromkeys((kind, name) for name in table))
        self.send()


def _take_entry(rows: Iterator[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
    taken, size = [], 0
    for row in islice(rows, ROWS_PER_ENTRY_MAX):
        taken.append(row)
        size += len(row[1])
        if size >= ENTRY_BYTES:
            break
    return taken


def _bytes_of(names: Iterable[bytes]) -> int:
    return sum(NAME_OVERHEAD_BYTES + len(name) for name in names)
