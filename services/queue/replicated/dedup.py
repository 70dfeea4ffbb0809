"""Deduplication: tracks the reserved `dedup_id`s of a queue. A new message with a reserved id is not enqueued.

An id is reserved in one of two ways:

- Until done: as long as the message is in the queue and is not a dead letter. The message is the id's *holder*.
  Snapshots do not store these reservations, because they can be derived from the messages.
- For a window: for a fixed time (`dedup_window`) after the enqueue, even if the message is gone. Snapshots store
  these reservations.

An id can get a second holder if a dead letter is requeued or a message is moved here from another queue. The id is
then reserved until all holders are done.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Any

from msgspec import Struct

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.replicated.limits import DEDUP_HOLDERS_CHECKED_MAX, DEDUP_ID_OVERHEAD_BYTES
from mufakat_server.services.queue.replicated.sharded_table import ShardedTable
from mufakat_server.services.replicated.limits import text_bytes


class Recent(Struct, frozen=True, gc=False):
    """The reservation of a `dedup_id` for a window. Snapshots store the fields in this order."""

    message_id: int
    #: Start of the window, in cluster time.
    since_ms: int


class DedupIds:
    __slots__ = ("_by_age", "_queued", "_recent", "bytes")

    def __init__(self) -> None:
        #: Maps a `dedup_id` to the message id of its holder. Several holders are stored as a sorted set of negated
        #: message ids, so that the newest message comes first.
        self._queued: ShardedTable[int | SortedSet[int]] = ShardedTable()
        #: Maps a `dedup_id` to its window reservation.
        self._recent: ShardedTable[Recent] = ShardedTable()
        #: The window reservations as `(message_id, since_ms, dedup_id)`, oldest first.
        self._by_age: SortedSet[tuple[int, int, str]] = SortedSet()
        #: Estimated memory of the window reservations. An "until done" reservation counts as part of its message.
        self.bytes = 0

    def recent_of(self, dedup_id: str, after_ms: int) -> int | None:
        """Returns the id of the message that reserved `dedup_id`, if its window began after `after_ms`, or None."""
        recent = self._recent.get(dedup_id)
        return None if recent is None or recent.since_ms <= after_ms else recent.message_id

    def holders_of(self, dedup_id: str) -> Sequence[int]:
        """Returns the message ids of the holders of `dedup_id`, newest first, at most `DEDUP_HOLDERS_CHECKED_MAX`."""
        holders = self._queued.get(dedup_id)
        if holders is None:
            return ()
        if isinstance(holders, int):
            return (holders,)
        return [-each for each in islice(holders, DEDUP_HOLDERS_CHECKED_MAX)]

    def reserve_until_done(self, dedup_id: str, message_id: int) -> None:
        """Adds a message to the holders of this id. Does nothing if the message is already a holder."""
        holders = self._queued.get(dedup_id)
        if holders is None:
            self._queued.set(dedup_id, message_id)
        elif isinstance(holders, int):
            if holders != message_id:
                self._queued.set(dedup_id, SortedSet(sorted((-holders, -message_id))))
        elif -message_id not in holders:
            holders.add(-message_id)

    def release(self, dedup_id: str, message_id: int) -> None:
        holders = self._queued.remove(dedup_id)
        if not isinstance(holders, int):
            holders.remove(-message_id)
            self._queued.set(dedup_id, holders if len(holders) > 1 else -holders.pop_first())

    def reserve_for_window(self, dedup_id: str, recent: Recent) -> int:
        """Reserves an id for a window and returns the added bytes. `recent` must be the newest reservation so far."""
        before = self._recent.get(dedup_id)
        if before is not None:
            self._by_age.remove((before.message_id, before.since_ms, dedup_id))
        self._recent.set(dedup_id, recent)
        self._by_age.add((recent.message_id, recent.since_ms, dedup_id))
        grown = dedup_id_bytes(dedup_id) if before is None else 0
        self.bytes += grown
        return grown

    def oldest_ms(self) -> int | None:
        """Returns the start of the oldest window, or None if there is no window reservation."""
        oldest = self._by_age.first()
        return None if oldest is None else oldest[1]

    def forget_oldest(self) -> int:
        """Removes the oldest window reservation, and returns the number of freed bytes."""
        dedup_id = self._by_age.pop_first()[2]
        self._recent.remove(dedup_id)
        size = dedup_id_bytes(dedup_id)
        self.bytes -= size
        return size

    def forget_recent(self) -> list[Any]:
        """Removes all window reservations. Returns the old data in small parts, for the caller to free gradually."""
        self.bytes = 0
        return [*self._recent.take_parts(), *self._by_age.take_parts()]

    def recent(self) -> list[tuple[int, int, str]]:
        """Returns the window reservations as `(message_id, since_ms, dedup_id)`, oldest first."""
        return list(self._by_age)


def dedup_id_bytes(dedup_id: str) -> int:
    return DEDUP_ID_OVERHEAD_BYTES + text_bytes(dedup_id)
