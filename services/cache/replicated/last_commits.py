"""Stores the result of each sender's last `Commit`, so that a commit with an unknown outcome can be retried.

A sender (`services.redis.sender`) numbers its commits, and sends the next commit only after it knows the outcome of
the previous one. So one result per sender is enough, and a late duplicate is recognized by its number. Section 6.3
of Ongaro's dissertation calls this a session.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Any

from msgspec import Struct

#: Maximum number of senders. Each node process creates about ten. The least recently active sender is evicted.
SENDERS_MAX = 1000

#: The result for a commit whose number is lower than its sender's last number. The sender no longer waits for it.
_LATE = {"ok": False, "reason": "overloaded", "detail": "This commit was replaced by a later one."}

#: Event topic: one `Committed` for each commit that has a sender.
COMMITTED_TOPIC = "cache.committed"


class Committed(Struct, frozen=True, gc=False):
    """The outcome of a commit. `lost_key` is the key that failed the version check, or empty."""

    sender: str
    lost_key: str
    claims: tuple[str, ...] = ()


class LastCommits:
    def __init__(self) -> None:
        #: Sender -> (number, result), oldest commit first.
        self._rows: OrderedDict[str, tuple[int, dict[str, Any]]] = OrderedDict()

    def find(self, sender: str, number: int) -> dict[str, Any] | None:
        """Returns the result of a commit that was already applied. Returns None for a new commit."""
        last, answer = self._rows.get(sender, (0, {}))
        if number > last:
            return None
        return answer if number == last else _LATE

    def keep(self, sender: str, number: int, answer: dict[str, Any]) -> None:
        self._rows[sender] = number, answer
        self._rows.move_to_end(sender)
        if len(self._rows) > SENDERS_MAX:
            self._rows.popitem(last=False)

    def rows(self) -> Iterator[list[Any]]:
        return (["commit", sender, *row] for sender, row in tuple(self._rows.items()))

    def restore_row(self, row: list[Any]) -> None:
        _, sender, number, answer = row
        self._rows[sender] = number, answer
