"""Keeps the large payloads that `Pop` commands with an idempotency key have removed.

A retry of such a command must return the payload. A small payload is part of the stored response. A large payload may
be on disk, where `apply` cannot read it. So it stays in this table for as long as the response is stored.
"""

from collections.abc import Mapping

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.services.base.replicated.key_archive import CLEANED_MAX, CLEANUP_DELAY_MS, KEEP_MS

from ..indexes.message_table import MessageTable
from ..model.limits import MESSAGE_OVERHEAD_BYTES
from ..model.messages import Message, new_message

#: The group limits for stored responses. Their sum also limits this table.
_LIMITS = ("idempotency_bytes_max", "idempotency_archive_bytes_max")


class PoppedPayloads:
    def __init__(self) -> None:
        #: By message id. A record has only a payload, and the time of the pop as `enqueued_ms`.
        self.table = MessageTable()
        #: `(time of the pop, id)` of each record.
        self._order: SortedSet[tuple[int, int]] = SortedSet()
        #: The total length of the payloads.
        self.bytes = 0

    def keep(self, message_id: int, payload: bytes | PayloadRef, now_ms: int, limits: Mapping[str, int]) -> None:
        """Adds a payload, and drops the oldest ones if the table exceeds its limit."""
        self.add(message_id, new_message("", now_ms, payload, 0, 0, 0))
        bytes_max = sum([limits[name] for name in _LIMITS])
        for _ in range(CLEANED_MAX):
            if self.bytes + len(self._order) * MESSAGE_OVERHEAD_BYTES <= bytes_max:
                break
            self._drop_oldest()

    def add(self, message_id: int, record: Message) -> None:
        self.table.put(message_id, record)
        self._order.add((record.enqueued_ms, message_id))
        self.bytes += len(record.payload)

    def expire(self, now_ms: int) -> int:
        """Drops a bounded number of payloads whose responses have expired, and returns that number."""
        for count in range(CLEANED_MAX):
            oldest = self._order.first()
            if oldest is None or now_ms - oldest[0] < KEEP_MS:
                return count
            self._drop_oldest()
        return CLEANED_MAX

    def next_due_ms(self) -> int | None:
        oldest = self._order.first()
        return None if oldest is None else oldest[0] + KEEP_MS + CLEANUP_DELAY_MS

    def _drop_oldest(self) -> None:
        _, message_id = self._order.pop_first()
        self.bytes -= len(self.table[message_id].payload)
        self.table.remove(message_id)
