"""Deduplication: tracks the reserved `dedup_id`s of a queue. A new message with a reserved id is not enqueued.

An id is reserved in one of three ways:

- Until done: as long as the message is in the queue and is not a dead letter. The message is the id's *holder*.
  Snapshots do not store these reservations, because they can be derived from the messages.
- Until started: the same, but a message in flight is no holder. It becomes one again if it waits for a retry,
  because its next run still covers a duplicate.
- For a window: for a fixed time (`dedup_window`) after the enqueue, even if the message is gone. The module
  `dedup_windows` has these reservations.

An id can get a second holder if a message is requeued, redriven or moved here from another queue. The id is
then reserved until all holders are done.
"""

from collections.abc import Sequence
from itertools import islice

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.common.structures.sorted_set import SortedSet

from ..model.limits import DEDUP_HOLDERS_CHECKED_MAX
from ..model.messages import Message
from .dedup_windows import DedupWindow


class DedupIds:
    __slots__ = ("_queued", "window")

    def __init__(self) -> None:
        #: Maps a `dedup_id` to the message id of its holder. Several holders are stored as a sorted set of negated
        #: message ids, so that the newest message comes first.
        self._queued: TextDict[int | SortedSet[int]] = TextDict(starts_small=True)
        self.window = DedupWindow()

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
            self._queued[dedup_id] = message_id
        elif isinstance(holders, int):
            if holders != message_id:
                self._queued[dedup_id] = SortedSet(sorted((-holders, -message_id)))
        elif -message_id not in holders:
            holders.add(-message_id)

    def update(self, message_id: int, old: Message | None, new: Message | None) -> None:
        """Reserves or releases the id of a changed message. `old` is None for a new one, and `new` for a removal."""
        before, after = "" if old is None else old.reserved_id, "" if new is None else new.reserved_id
        if before and not after:
            self.release(before, message_id)
        elif after and not before:
            self.reserve_until_done(after, message_id)

    def take_parts(self) -> Sequence[object]:
        """Releases the ids of all holders. Returns the old data in small parts, for the caller to free gradually."""
        return self._queued.take_parts()

    def release(self, dedup_id: str, message_id: int) -> None:
        holders = self._queued.pop(dedup_id)
        if not isinstance(holders, int):
            holders.remove(-message_id)
            self._queued[dedup_id] = holders if len(holders) > 1 else -holders.pop_first()
