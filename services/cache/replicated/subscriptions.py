"""Records what the Redis clients of each node wait for: Pub/Sub messages, or a key's elements (as in `BLPOP`).

With this table, any node can count the subscribers of the whole cluster, and can find the client that has been
blocked for the longest time. The delivery of messages and elements works without the table. Each node updates its
own rows and limits their number (`services.protocols.redis.client_state.subscription_table`).
"""

from collections.abc import Iterable, Iterator
from typing import Any

#: The kinds of rows. Each row stores one number. For the first three kinds, it counts the node's subscribers. For
#: `BLOCKED`, it is the arrival time (on the cluster's replicated clock) of the node's oldest client for that key.
#: That client may have left since.
CHANNEL, PATTERN, SHARD, BLOCKED = range(4)

#: The memory that is counted for each channel or key, in addition to its name.
NAME_OVERHEAD_BYTES = 500

#: `(kind, name, number)`. The number 0 removes the row.
Subscription = tuple[int, bytes, int]


class Subscriptions:
    def __init__(self) -> None:
        #: `(node, kind)` -> name -> number.
        self.tables: dict[tuple[str, int], dict[bytes, int]] = {}
        #: Log index of the last entry that changed a number of subscribers.
        self.version = 0
        #: The memory of all rows, and of the rows of subscribers. It does not affect the result of a command.
        self.bytes = self.subscribed_bytes = 0

    def set(self, index: int, node: str, items: Iterable[Subscription]) -> None:
        for kind, name, number in items:
            table = self.tables.setdefault((node, kind), {})
            self._count(kind, (bool(number) - (name in table)) * (NAME_OVERHEAD_BYTES + len(name)))
            if number:
                table[name] = number
            else:
                table.pop(name, None)
            if not table:
                del self.tables[node, kind]
            if kind != BLOCKED:
                self.version = index

    def rows(self) -> Iterator[list[Any]]:
        """Returns the snapshot rows. The state is captured now, and the rows are built lazily."""
        tables = [(owner, self.tables[owner].copy()) for owner in sorted(self.tables)]
        return _rows(self.version, tables)

    def restore_row(self, row: list[Any]) -> None:
        if len(row) == 2:
            self.version = row[1]
        else:
            _, node, kind, name, number = row
            self.tables.setdefault((node, kind), {})[name] = number
            self._count(kind, NAME_OVERHEAD_BYTES + len(name))

    def _count(self, kind: int, size: int) -> None:
        self.bytes += size
        if kind != BLOCKED:
            self.subscribed_bytes += size


def _rows(version: int, tables: list[tuple[tuple[str, int], dict[bytes, int]]]) -> Iterator[list[Any]]:
    if version:
        yield ["subscriptions", version]
    for owner, table in tables:
        yield from (["subscriptions", *owner, *item] for item in table.items())
