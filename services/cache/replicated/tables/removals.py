"""Records recently removed keys, to support Redis's `WATCH` on a missing key.

If another client creates and removes the key after `WATCH`, the transaction must abort. The key's version does not
show this, because a missing key always has version 0. Until `EXEC` arrives, the client's node looks out for such
writes itself. Later writes are detected with the table `Removals`, when the transaction's log entry is applied.
If the table has already forgotten removals from that period, the entry fails and the node retries the transaction.
"""

from collections.abc import Iterator
from typing import Any
from zlib import crc32

from mufakat_server.raft.events import Topic

#: The table has two dicts (generations). When `_recent` has this many keys, it replaces `_older`.
GENERATION_KEYS_MAX = 1024
#: Topic of the event for a key that one log entry both created and removed. No other event reports such a key.
TRANSIENT_TOPIC = Topic[str]("cache.transient")


class Removals:
    """Maps the checksum of each removed key to the key's last version. A version is the log index of a write."""

    def __init__(self) -> None:
        #: Checksums are used because long keys would take more memory.
        self._recent: dict[int, int] = {}
        self._older: dict[int, int] = {}
        #: The highest version among the removed keys that the table has forgotten.
        self._forgotten = 0

    def add(self, key: str, version: int) -> None:
        checksum, recent = crc32(key.encode()), self._recent
        if version > recent.get(checksum, 0):
            recent[checksum] = version
        if len(recent) >= GENERATION_KEYS_MAX:
            self._forgotten = max((self._forgotten, *self._older.values()))
            self._recent, self._older = {}, recent

    def may_have_existed(self, key: str, after_index: int) -> bool:
        """Returns whether a missing key may have been written after the log index `after_index`."""
        checksum = crc32(key.encode())
        return max(self._recent.get(checksum, 0), self._older.get(checksum, 0), self._forgotten) > after_index

    def rows(self) -> Iterator[list[Any]]:
        """Returns the snapshot row, with each generation as a list of `(checksum, version)`. An empty table has no
        row, as in snapshots of older log versions."""
        generations = [sorted(self._recent.items()), sorted(self._older.items())]
        return iter([["removals", self._forgotten, *generations]] if any(generations) else [])

    def restore_row(self, row: list[Any]) -> None:
        self._forgotten, self._recent, self._older = row[1], dict(row[2]), dict(row[3])
