"""Detects duplicates of a `ConditionalWrite` (an atomic write of several keys), so that it can be retried safely.

A *sender* appears only in stored entries of log version 8. It has numbered its writes, and has sent the next write
only after it knew the outcome of the previous one. So it is enough to store each sender's last number and result.
Section 6.3 of Ongaro's dissertation calls this a session.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Any

from ..results import ConditionalWriteResult

#: Maximum number of senders. Each node process creates about ten. The least recently active sender is evicted.
SENDERS_MAX = 1000

#: The result for a late duplicate of an older write. Nobody reads it, because the sender has already moved on.
_LATE: ConditionalWriteResult = {
    "ok": False,
    "reason": "overloaded",
    "detail": "This commit was replaced by a later one.",
}
#: The row of a new sender. Its numbers start at 1, so no write of a node gets this result.
_UNKNOWN: tuple[int, ConditionalWriteResult] = 0, {}


class SenderResults:
    def __init__(self) -> None:
        #: Sender -> (number, result), oldest write first.
        self._rows: OrderedDict[str, tuple[int, ConditionalWriteResult]] = OrderedDict()

    def find(self, sender: str, number: int) -> ConditionalWriteResult | None:
        """Returns the result of a write that was already applied. Returns None for a new write."""
        last, result = self._rows.get(sender, _UNKNOWN)
        if number > last:
            return None
        return result if number == last else _LATE

    def keep(self, sender: str, number: int, result: ConditionalWriteResult) -> None:
        self._rows[sender] = number, result
        self._rows.move_to_end(sender)
        if len(self._rows) > SENDERS_MAX:
            self._rows.popitem(last=False)

    def rows(self) -> Iterator[list[Any]]:
        return (["commit", sender, *row] for sender, row in tuple(self._rows.items()))

    def restore_row(self, row: list[Any]) -> None:
        _, sender, number, result = row
        self._rows[sender] = number, result
