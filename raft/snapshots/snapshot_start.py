"""Reads the manifest from the first chunks of a leader's snapshot, for a follower that has no space for the file.

The follower may have a backlog on disk that the group has consumed in the meantime. Only the manifest tells which of
these payloads it may delete. The chunks stay in memory, because the disk may be completely full.
"""

from pathlib import Path

from ..messaging.peer_messages import SnapshotChunk
from ..payload_refs import Manifest
from ..storage import CorruptSnapshot
from ..storage.snapshot_file import read_manifest


class SnapshotStart:
    """The first bytes of a snapshot file. Implements `ReadableFile`."""

    def __init__(self, snapshot_id: str) -> None:
        self.id = snapshot_id
        self._data = bytearray()
        #: The next attempt to decode the data needs this size. It doubles, so all attempts take linear time.
        self._wanted_bytes = 0

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self._data[offset : offset + size])

    def size(self) -> int:
        return len(self._data)

    def add(self, chunk: SnapshotChunk) -> Manifest | None:
        """Returns the manifest once it is complete. Each record has a checksum, so it is also intact."""
        if chunk.offset == self.size():
            self._data += chunk.data
        if self.size() < min(self._wanted_bytes, chunk.size):
            return None
        self._wanted_bytes = 2 * self.size()
        try:
            return read_manifest(self, Path(self.id))
        except CorruptSnapshot:
            return None
