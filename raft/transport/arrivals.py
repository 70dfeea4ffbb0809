"""Counts the bytes of large messages while they arrive, so that a slow link does not look like a blocked one.

The first `LARGE_BYTES` of a message do not count. A link that loses large packets may deliver them again after each
reconnection (`raft.node.blocked_links`).
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from aiohttp import StreamReader

from ..core.types import NodeId
from ..messaging.limits import LARGE_BYTES


class Arrivals:
    def __init__(self) -> None:
        #: By peer: the bytes of incomplete frames. All groups share a stream, so they wait for each other's frames.
        self._of_streams: Counter[NodeId] = Counter()
        #: By group: the bytes of the snapshot chunks and payloads that were read, and the bodies that are being read.
        self._of_bodies: Counter[str] = Counter()
        self._reading: list[tuple[str, StreamReader]] = []

    def on_stream(self, peer: NodeId, size: int) -> None:
        self._of_streams[peer] += size

    @contextmanager
    def reading(self, group: str, body: StreamReader) -> Iterator[None]:
        self._reading.append((group, body))
        try:
            yield
        finally:
            self._reading.remove((group, body))
            self._of_bodies[group] += _counted_bytes(body)

    def total_bytes(self, group: str, peer: NodeId) -> int:
        reading = sum([_counted_bytes(body) for name, body in self._reading if name == group])
        return self._of_streams[peer] + self._of_bodies[group] + reading


def _counted_bytes(body: StreamReader) -> int:
    return max(0, body.total_bytes - LARGE_BYTES)
