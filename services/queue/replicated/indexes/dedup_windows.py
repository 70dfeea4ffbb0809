"""Stores hashes of the `dedup_id`s that a queue has reserved for its `dedup_window`, oldest first."""

from mufakat_server.services.base.replicated.compact_table import CompactTable

from .old import TextWindow

#: The value of a hashed id is the id of its message, as a big-endian integer of this size.
MESSAGE_ID_BYTES = 8


class DedupWindow:
    __slots__ = ("hashed", "old")

    def __init__(self) -> None:
        self.hashed = CompactTable()
        #: The ids that old entries have stored as text. They are older than all hashed ones.
        self.old: TextWindow | None = None

    @property
    def bytes(self) -> int:
        return self.hashed.bytes if self.old is None else self.hashed.bytes + self.old.bytes

    def find(self, dedup_id: str, after_ms: int) -> int | None:
        """Returns the id of the message that reserved `dedup_id`, if its window began after `after_ms`, or None."""
        if self.hashed.count and (hashed := self.hashed.get(dedup_id)) is not None:
            return int.from_bytes(hashed[1]) if hashed[0] > after_ms else None
        return None if self.old is None else self.old.find(dedup_id, after_ms)

    def add_hashed(self, dedup_id: str, message_id: int, since_ms: int, window_ms: int) -> None:
        # Removing more ids than are added lets the cleanup keep up with batches of any size.
        self.hashed.remove_until(since_ms - window_ms, 2)
        self.hashed.append(dedup_id, since_ms, message_id.to_bytes(MESSAGE_ID_BYTES))

    def add_text(self, dedup_id: str, message_id: int, since_ms: int) -> None:
        if self.old is None:
            self.old = TextWindow()
        self.old.add(dedup_id, message_id, since_ms)

    def oldest_ms(self) -> int | None:
        """Returns the start of the oldest reservation, or None if the window is empty."""
        if self.old is not None and (oldest := self.old.ids.first()) is not None:
            return oldest[1]
        return self.hashed.oldest_ms if self.hashed.count else None

    def remove_until(self, time_ms: int, count_max: int) -> int:
        """Removes up to `count_max` reservations that began at `time_ms` or earlier. Returns how many."""
        removed = 0 if self.old is None else self.old.remove_until(time_ms, count_max)
        return removed + self.hashed.remove_until(time_ms, count_max - removed)

    def clear(self) -> list[object]:
        """Removes all reservations. Returns the old data in small parts, for the caller to free gradually."""
        old, self.old, self.hashed = self.old, None, CompactTable()
        return [] if old is None else old.take_parts()
