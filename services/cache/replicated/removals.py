"""Remembers roughly which keys were written and then removed, for Redis's `WATCH` of a key that does not exist.

A missing key always has version 0, so a version does not show that the key existed in between. Keys are hashed into a
fixed number of buckets. A collision only makes a commit fail; its node then checks the key exactly and tries again.
"""

from collections.abc import Iterator
from typing import Any
from zlib import crc32

BUCKETS = 256
#: The log version from which removals are recorded.
REMOVALS_SINCE = 8
#: Topic of each key that one commit created and removed. The key has no line, so there is no `Transition`.
TRANSIENT_TOPIC = "cache.transient"


class Removals:
    """The highest version of a removed line in each bucket."""

    def __init__(self) -> None:
        self._versions = [0] * BUCKETS

    def add(self, key: str, version: int) -> None:
        bucket = crc32(key.encode()) % BUCKETS
        if version > self._versions[bucket]:
            self._versions[bucket] = version

    def may_have_existed(self, key: str, after_index: int) -> bool:
        """Whether a missing key may have been written after that log index."""
        return self._versions[crc32(key.encode()) % BUCKETS] > after_index

    def rows(self) -> Iterator[list[Any]]:
        """`["removals", version, ...]`; no row if nothing was recorded, as in snapshots of earlier log versions."""
        return iter([["removals", *self._versions]] if any(self._versions) else [])

    def restore_row(self, row: list[Any]) -> None:
        self._versions = row[1:]
