"""Counts the Pub/Sub subscribers of the whole cluster. This also works on a node whose Redis port is off.

The counts come from the replicated table. A node adds a subscriber to the table after the subscription has begun, and
before it confirms the subscription (`services.protocols.redis.pubsub.channels`). Rows of disconnected nodes are
ignored.
"""

from collections.abc import Callable

from mufakat_server.raft.events import RESTORED_TOPIC
from mufakat_server.services.cache.replica import CacheReplica
from mufakat_server.services.cache.replicated.commands import SUBSCRIPTIONS_TOPIC, SetSubscriptions
from mufakat_server.services.cache.replicated.subscriptions import CHANNEL, PATTERN

from ..resp.glob_patterns import PatternIndex


class Subscribers:
    def __init__(self, node: CacheReplica) -> None:
        self._node = node
        #: The patterns of all nodes.
        self._patterns = PatternIndex()
        node.subscribe(SUBSCRIPTIONS_TOPIC, self._on_applied)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        if node.machine.has_state:
            self._on_restored(None)

    def tables(self, kind: int) -> list[dict[bytes, int]]:
        """Returns {name: number of subscribers} for each connected node that has subscriptions of this kind."""
        tables = self._node.machine.inner.store.subscriptions.tables
        nodes = (self._node.id, *self._node.connected_peers()) if tables else ()
        return [tables[node, kind] for node in nodes if (node, kind) in tables]

    def count(self, kind: int, channel: bytes, spend: Callable[[int], None]) -> int:
        """Returns the number of deliveries of a message. `spend` gets the steps of work, and may pause."""
        count = sum(table.get(channel, 0) for table in self.tables(kind))
        for steps, pattern in self._patterns.search(channel) if kind == CHANNEL else ():
            spend(steps)
            if pattern is not None:
                count += sum(table.get(pattern, 0) for table in self.tables(PATTERN))
        return count

    def _pattern_tables(self) -> list[dict[bytes, int]]:
        tables = self._node.machine.inner.store.subscriptions.tables
        return [rows for (_, kind), rows in tables.items() if kind == PATTERN]

    def _on_applied(self, command: SetSubscriptions) -> None:
        tables = self._pattern_tables()
        for pattern in (name for kind, name, _ in command.items if kind == PATTERN):
            if any(pattern in table for table in tables):
                self._patterns.add(pattern)
            else:
                self._patterns.discard(pattern)

    def _on_restored(self, _: object) -> None:
        self._patterns = PatternIndex()
        for table in self._pattern_tables():
            for pattern in table:
                self._patterns.add(pattern)
