"""Stores the `dedup_id`s that a queue has reserved for its `dedup_window`, oldest first.

An id is stored as a hash. Entries before log version `HASHED_IDS_SINCE` store it as text instead, because their
snapshots contain the text. After an upgrade, those ids stay until their window ends.
"""

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.base.replicated.compact_table import CompactTable
from mufakat_server.services.base.replicated.limits import text_bytes

from ..replicated.limits import DEDUP_ID_OVERHEAD_BYTES

#: The value of a hashed id is the id of its message, as a big-endian integer of this size.
MESSAGE_ID_BYTES = 8

#: `(message id, start of the window, dedup_id)`.
TextId = tuple[int, int, str]


class DedupWindow:
    __slots__ = ("_by_text", "hashed", "text_bytes", "texts")

    def __init__(self) -> None:
        self.hashed = CompactTable()
        self.texts: SortedSet[TextId] = SortedSet()
        self._by_text: TextDict[TextId] = TextDict(starts_small=True)
        #: The estimated memory of `texts`.
        self.text_bytes = 0

    @property
    def bytes(self) -> int:
        return self.hashed.bytes + self.text_bytes

    def find(self, dedup_id: str, after_ms: int) -> int | None:
        """Returns the id of the message that reserved `dedup_id`, if its window began after `after_ms`, or None."""
        if self.hashed.count and (hashed := self.hashed.get(dedup_id)) is not None:
            return int.from_bytes(hashed[1]) if hashed[0] > after_ms else None
        text = self._by_text.get(dedup_id) if self.text_bytes else None
        return text[0] if text is not None and text[1] > after_ms else None

    def add_hashed(self, dedup_id: str, message_id: int, since_ms: int, window_ms: int) -> None:
        # Removing more ids than are added lets the cleanup keep up with batches of any size.
        self.hashed.remove_until(since_ms - window_ms, 2)
        self.hashed.append(dedup_id, since_ms, message_id.to_bytes(MESSAGE_ID_BYTES))

    def add_text(self, dedup_id: str, message_id: int, since_ms: int) -> None:
        before, after = self._by_text.get(dedup_id), (message_id, since_ms, dedup_id)
        if before is None:
            self.text_bytes += text_id_bytes(dedup_id)
        else:
            self.texts.remove(before)
        self._by_text[dedup_id] = after
        self.texts.add(after)

    def oldest_ms(self) -> int | None:
        """Returns the start of the oldest reservation, or None if the window is empty."""
        oldest = self.texts.first()
        if oldest is not None:
            return oldest[1]
        return self.hashed.oldest_ms if self.hashed.count else None

    def remove_until(self, time_ms: int, count_max: int) -> int:
        """Removes up to `count_max` reservations that began at `time_ms` or earlier. Returns how many."""
        removed = 0
        while removed < count_max and (oldest := self.texts.first()) is not None and oldest[1] <= time_ms:
            del self._by_text[self.texts.pop_first()[2]]
            self.text_bytes -= text_id_bytes(oldest[2])
            removed += 1
        return removed + self.hashed.remove_until(time_ms, count_max - removed)

    def clear(self) -> list[object]:
        """Removes all reservations. Returns the old data in small parts, for the caller to free gradually."""
        self.hashed, self.text_bytes = CompactTable(), 0
        return [*self._by_text.take_parts(), *self.texts.take_parts()]


def text_id_bytes(dedup_id: str) -> int:
    return DEDUP_ID_OVERHEAD_BYTES + text_bytes(dedup_id)
