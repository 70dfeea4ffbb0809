"""Which message has which `dedup_id`: another one with the same id is not put in.

The rule of the file: an id is taken either as long as its message is in the queue, dead letters aside, or for the
queue's `dedup_window` from when it was put in, whatever becomes of the message. The first follows from the messages,
except in a snapshot: the second alone is there.

A redrive or a move can add a message whose id is already taken. The id is then taken until all its messages are done.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Any

from msgspec import Struct

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.replicated.limits import DEDUP_HOLDERS_CHECKED_MAX, DEDUP_ID_OVERHEAD_BYTES
from mufakat_server.services.queue.replicated.sharded_table import SpreadTable
from mufakat_server.services.replicated.limits import text_bytes


class Recent(Struct, frozen=True, gc=False):
    """The message that has an id for the length of the window, in the order of a snapshot."""

    message_id: int
    #: Cluster time, milliseconds.
    since_ms: int


class DedupIds:
    """The ids of one queue."""

    __slots__ = ("_by_age", "_queued", "_recent", "bytes")

    def __init__(self) -> None:
        #: By id, the message that has it until it is done. The ids of several are negated, so the newest is first.
        self._queued: SpreadTable[int | SortedSet[int]] = SpreadTable()
        #: By id, who has it for a window.
        self._recent: SpreadTable[Recent] = SpreadTable()
        #: The same, the oldest first: message, since when, and id.
        self._by_age: SortedSet[tuple[int, int, str]] = SortedSet()
        #: What `_recent` counts for. The others count with their messages.
        self.bytes = 0

    def recent_of(self, dedup_id: str, after_ms: int) -> int | None:
        """The message that has this id for a window that began after that time."""
        recent = self._recent.get(dedup_id)
        return None if recent is None or recent.since_ms <= after_ms else recent.message_id

    def holders_of(self, dedup_id: str) -> Sequence[int]:
        """The messages that have this id until they are done, newest first; `DEDUP_HOLDERS_CHECKED_MAX` at most."""
        holders = self._queued.get(dedup_id)
        if holders is None:
            return ()
        if isinstance(holders, int):
            return (holders,)
        return [-each for each in islice(holders, DEDUP_HOLDERS_CHECKED_MAX)]

    def take_until_done(self, dedup_id: str, message_id: int) -> None:
        """Add a message to those that have this id. Does nothing if it has the id already."""
        holders = self._queued.get(dedup_id)
        if holders is None:
            self._queued.set(dedup_id, message_id)
        elif isinstance(holders, int):
            if holders != message_id:
                self._queued.set(dedup_id, SortedSet(sorted((-holders, -message_id))))
        elif -message_id not in holders:
            holders.add(-message_id)

    def release(self, dedup_id: str, message_id: int) -> None:
        """Remove a message from those that have this id."""
        holders = self._queued.remove(dedup_id)
        if not isinstance(holders, int):
            holders.remove(-message_id)
            self._queued.set(dedup_id, holders if len(holders) > 1 else -holders.pop_first())

    def take_for_window(self, dedup_id: str, recent: Recent) -> int:
        """The message, which is newer than all that have one, has the id for the length of the window. By how much
        `bytes` has grown."""
        before = self._recent.get(dedup_id)
        if before is not None:
            self._by_age.remove((before.message_id, before.since_ms, dedup_id))
        self._recent.set(dedup_id, recent)
        self._by_age.add((recent.message_id, recent.since_ms, dedup_id))
        grown = dedup_id_bytes(dedup_id) if before is None else 0
        self.bytes += grown
        return grown

    def oldest_ms(self) -> int | None:
        """Since when the oldest is taken for a window; None where none is."""
        oldest = self._by_age.first()
        return None if oldest is None else oldest[1]

    def forget_oldest(self) -> int:
        """Its window is over. How many bytes that gave back."""
        dedup_id = self._by_age.pop_first()[2]
        self._recent.remove(dedup_id)
        size = dedup_id_bytes(dedup_id)
        self.bytes -= size
        return size

    def forget_recent(self) -> list[Any]:
        """All windows are over. What was taken, in parts that are each dropped in a moment."""
        self.bytes = 0
        return [*self._recent.take_parts(), *self._by_age.take_parts()]

    def recent(self) -> list[tuple[int, int, str]]:
        """What is taken for a window now, oldest first: the fields of `Recent`, and the id."""
        return list(self._by_age)


def dedup_id_bytes(dedup_id: str) -> int:
    """What an id counts for that is taken for a window."""
    return DEDUP_ID_OVERHEAD_BYTES + text_bytes(dedup_id)
