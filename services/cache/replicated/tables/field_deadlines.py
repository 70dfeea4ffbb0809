"""Indexes the hashes that have expiring fields by their earliest deadline.

The index is derived from the lines, so snapshots do not contain it. The state machine never reads it, because a
deadline is a time on the wall clock. The leader uses it to find due fields
(`services.protocols.redis.writes.field_sweeper`).
"""

from collections.abc import Iterator

from mufakat_server.common.structures.sorted_set import SortedSet

from ..collection import Collection
from ..layouts import first_deadline_ms


class FieldDeadlines:
    """Takes the keys and values of timed hashes."""

    def __init__(self) -> None:
        #: The earliest deadline and the key of each hash.
        self.keys: SortedSet[tuple[int, str]] = SortedSet()

    def add(self, key: str, value: Collection) -> None:
        if (deadline_ms := first_deadline_ms(value)) is not None:
            self.keys.add((deadline_ms, key))

    def remove(self, key: str, value: Collection) -> None:
        if (deadline_ms := first_deadline_ms(value)) is not None:
            self.keys.remove((deadline_ms, key))

    def due(self, wall_ms: int) -> Iterator[str]:
        """Yields the keys that have a due field, the longest overdue first."""
        for deadline_ms, key in self.keys:
            if deadline_ms > wall_ms:
                return
            yield key
