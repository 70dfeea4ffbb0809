"""Finds the messages of a message group that are neither ready nor in flight. `delivery` knows the others.

The waiting messages and the records of the whole queue are here too, under the group "".
The index is not in snapshots, because the messages imply it.
"""

from collections.abc import Iterator, Sequence

from mufakat_server.common.structures.sorted_set import SortedSet


class GroupIndex:
    """The index of one queue. One set serves all groups, so that a group with one message needs no container."""

    __slots__ = ("_items",)

    def __init__(self) -> None:
        #: `(group, state, id)` of each message.
        self._items: SortedSet[tuple[str, int, int]] = SortedSet()

    def add(self, group: str, state: int, message_id: int) -> None:
        self._items.add((group, state, message_id))

    def remove(self, group: str, state: int, message_id: int) -> None:
        self._items.remove((group, state, message_id))

    def count(self, group: str, state: int) -> int:
        return self._items.rank((group, state + 1, 0)) - self._items.rank((group, state, 0))

    def ids(self, group: str, state: int, after_id: int = 0) -> Iterator[int]:
        """Yields the ids above `after_id` in order. Do not change the index while iterating."""
        for item in self._items.after((group, state, after_id)):
            if item[:2] != (group, state):
                return
            yield item[2]

    def take_parts(self) -> Sequence[object]:
        """Empties the index. Returns the old data in small parts, for the caller to free gradually."""
        return self._items.take_parts()
