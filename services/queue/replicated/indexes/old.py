"""Stores the ids of a deduplication window as text, for the entries before log version `HASHED_IDS_SINCE`.

The snapshots of those versions contain the text. After an upgrade, the ids stay until their window ends.
"""

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.base.replicated.limits import text_bytes

from ..model.limits import DEDUP_ID_OVERHEAD_BYTES

#: `(message id, start of the window, dedup_id)`.
TextId = tuple[int, int, str]


class TextWindow:
    """The part of a `DedupWindow` that is stored as text."""

    __slots__ = ("_by_text", "bytes", "ids")

    def __init__(self) -> None:
        self.ids: SortedSet[TextId] = SortedSet()
        self._by_text: TextDict[TextId] = TextDict(starts_small=True)
        #: The estimated memory of `ids`.
        self.bytes = 0

    def find(self, dedup_id: str, after_ms: int) -> int | None:
        text = self._by_text.get(dedup_id)
        return text[0] if text is not None and text[1] > after_ms else None

    def add(self, dedup_id: str, message_id: int, since_ms: int) -> None:
        before, after = self._by_text.get(dedup_id), (message_id, since_ms, dedup_id)
        if before is None:
            self.bytes += text_id_bytes(dedup_id)
        else:
            self.ids.remove(before)
        self._by_text[dedup_id] = after
        self.ids.add(after)

    def remove_until(self, time_ms: int, count_max: int) -> int:
        removed = 0
        while removed < count_max and (oldest := self.ids.first()) is not None and oldest[1] <= time_ms:
            del self._by_text[self.ids.pop_first()[2]]
            self.bytes -= text_id_bytes(oldest[2])
            removed += 1
        return removed

    def take_parts(self) -> list[object]:
        return [*self._by_text.take_parts(), *self.ids.take_parts()]


def text_id_bytes(dedup_id: str) -> int:
    return DEDUP_ID_OVERHEAD_BYTES + text_bytes(dedup_id)
