"""Records what the Redis clients of each node wait for: messages of a channel, or elements of a key.

With this table, any node can count the subscribers of the whole cluster, and can find the client that has been
blocked for the longest time. Messages and elements do not depend on it. Each node limits and updates its own rows
(`services.redis.registry`).
"""

from collections.abc import Iterable, Iterator
from typing import Any

#: The kinds of rows. For `BLOCKED`, the number of a row is the cluster time at which the node's first client began
#: to wait. For the other kinds, it is the number of the node's subscribers.
CHANNEL, PATTERN, SHARD, BLOCKED = range(4)

#: `(kind, name, number)`. The number 0 removes the row.
Subscription = tuple[int, bytes, int]

#: Event topic: a `SetSubscriptions` command that was applied.
SUBSCRIPTIONS_TOPIC = "cache.subscriptions"
#: Event topic: the messages of a commit.
MESSAGES_TOPIC = "cache.messages"


class Subscriptions:
    def __init__(self) -> None:
        #: `(node, kind)` -> name -> number.
        self.tables: dict[tuple[str, int], dict[bytes, int]] = {}
        #: Log index of the last entry that changed a number of subscribers.
        self.version = 0

    def set(self, index: int, node: str, items: Iterable[Subscription]) -> None:
        for kind, name, number in items:
            table = self.tables.setdefault((node, kind), {})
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


def _rows(version: int, tables: list[tuple[tuple[str, int], dict[bytes, int]]]) -> Iterator[list[Any]]:
    if version:
        yield ["subscriptions", version]
    for owner, table in tables:
        yield from (["subscriptions", *owner, *item] for item in table.items())
