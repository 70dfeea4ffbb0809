"""Keeps the replies to Redis commands until the node of their clients has them.

The leader puts the replies into the log entry of the commands' effects, so they survive its death. The clients' node
normally gets them when it applies that entry. It needs this table if a snapshot has replaced the entry.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

from msgspec import Struct, field

from mufakat_server.raft.events import Topic

REPLIED_TOPIC = Topic["RepliedEvent"]("cache.replied")
#: Maximum size of the replies that are kept for one node. Beyond that, the oldest are forgotten.
REPLIES_BYTES_MAX = 64 << 20
#: Replies are also forgotten after this time, because their node may be idle or removed.
KEPT_MS_MAX = 600_000


class Replied(Struct, frozen=True):
    #: The log index at which the effects of the commands are complete.
    index: int
    #: The cluster time that the commands saw.
    time_ms: int
    #: The state machine does not decode these bytes.
    pieces: Sequence[bytes]


#: `(node, its replies, the keys that the entry has changed)`.
RepliedEvent = tuple[str, Replied, Sequence[str]]


class _Mailbox(Struct):
    kept: deque[Replied] = field(default_factory=deque)
    size: int = 0
    #: The index of the newest replies that were removed.
    removed_index: int = 0

    def remove_oldest(self) -> None:
        removed = self.kept.popleft()
        for piece in removed.pieces:
            self.size -= len(piece)
        self.removed_index = removed.index


class KeptReplies:
    def __init__(self) -> None:
        self._by_node: dict[str, _Mailbox] = {}

    @property
    def size(self) -> int:
        return sum([mailbox.size for mailbox in self._by_node.values()])

    def add(self, node: str, replied: Replied, seen_index: int) -> None:
        """Keeps replies for `node`, and removes its replies up to `seen_index`."""
        if node not in self._by_node:
            self._by_node[node] = _Mailbox()
        mailbox = self._by_node[node]
        mailbox.kept.append(replied)
        for piece in replied.pieces:
            mailbox.size += len(piece)
        while mailbox.kept and (mailbox.kept[0].index <= seen_index or mailbox.size > REPLIES_BYTES_MAX):
            mailbox.remove_oldest()
        for each in self._by_node.values():
            while each.kept and each.kept[0].time_ms < replied.time_ms - KEPT_MS_MAX:
                each.remove_oldest()

    def of(self, node: str) -> tuple[Sequence[Replied], int]:
        """Returns the kept replies of `node`, and the index up to which its replies may have been removed."""
        mailbox = self._by_node.get(node) or _Mailbox()
        return tuple(mailbox.kept), mailbox.removed_index

    def rows(self) -> Iterator[list[Any]]:
        rows: list[list[Any]] = []
        for node, mailbox in self._by_node.items():
            rows.append(["replies", node, mailbox.removed_index])
            for each in mailbox.kept:
                rows += [["replies", node, each.index, each.time_ms, piece] for piece in each.pieces]
        return iter(rows)

    def restore_row(self, row: list[Any]) -> None:
        _, node, index, *rest = row
        if not rest:
            self._by_node[node] = _Mailbox(removed_index=index)
            return
        mailbox, (time_ms, piece) = self._by_node[node], rest
        earlier = mailbox.kept.pop().pieces if mailbox.kept and mailbox.kept[-1].index == index else ()
        mailbox.kept.append(Replied(index, time_ms, (*earlier, piece)))
        mailbox.size += len(piece)
