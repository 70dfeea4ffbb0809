"""Remembers which keys were removed lately, for Redis's `WATCH` of a key that does not exist.

A missing key always has version 0, so a version does not show that the key existed in between. The table only has to
cover the entries between a node's check and its commit. If it cannot tell, the commit fails and is run again.
"""

from collections.abc import Iterator
from typing import Any
from zlib import crc32

#: Keys in each of the two generations of the table.
GENERATION_KEYS_MAX = 1024
#: The log version from which removals are recorded.
REMOVALS_SINCE = 8
#: Topic of each key that one commit created and removed. The key has no line, so there is no `Transition`.
TRANSIENT_TOPIC = "cache.transient"


class Removals:
    """The version of each removed line, by a checksum of its key. So the size does not depend on the keys."""

    def __init__(self) -> None:
        self._recent: dict[int, int] = {}
        self._older: dict[int, int] = {}
        #: The highest version among the lines that the table has forgotten.
        self._forgotten = 0

    def add(self, key: str, version: int) -> None:
        checksum, recent = crc32(key.encode()), self._recent
        if version > recent.get(checksum, 0):
            recent[checksum] = version
        if len(recent) >= GENERATION_KEYS_MAX:
            self._forgotten = max((self._forgotten, *self._older.values()))
            self._recent, self._older = {}, recent

    def may_have_existed(self, key: str, after_index: int) -> bool:
        """Whether a missing key may have been written after that log index."""
        checksum = crc32(key.encode())
        return max(self._recent.get(checksum, 0), self._older.get(checksum, 0), self._forgotten) > after_index

    def rows(self) -> Iterator[list[Any]]:
        """`["removals", forgotten, recent, older]`, each generation as pairs of checksum and version. There is no
        row if nothing was recorded, as in snapshots of earlier log versions."""
        generations = [sorted(self._recent.items()), sorted(self._older.items())]
        return iter([["removals", self._forgotten, *generations]] if any(generations) else [])

    def restore_row(self, row: list[Any]) -> None:
        self._forgotten, self._recent, self._older = row[1], dict(row[2]), dict(row[3])
