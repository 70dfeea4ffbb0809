"""Queues the messages for one peer in several FIFO queues (*lanes*), which take turns to send one frame each.

Each Raft group has one lane for client commands that are forwarded to the leader, and one for all other messages. On
a slow link, one group may have megabytes to send. With lanes, other groups do not wait behind that data, and a
follower's replies do not wait behind its forwarded commands. A group's Raft messages share a lane, so a message never
overtakes the log entries that it refers to.
"""

from collections import deque
from collections.abc import Iterator

#: Maximum messages and bytes in a lane. Further messages are dropped. Log entries never reach the byte limit,
#: because a leader stops sending when about 8 MiB (`inflight_bytes_max`) are unacknowledged by the follower.
LANE_MAX = 4096
LANE_BYTES_MAX = 16 << 20
#: The byte limit of a lane for forwarded commands. If the lane is full, a command is refused and the caller retries.
#: The limit is small: after a timeout, the outcome of a queued command is unknown, but a refused one did not run.
FORWARDED_BYTES_MAX = 256 << 10


class Lane:
    __slots__ = ("messages", "size", "size_max")

    def __init__(self, size_max: int) -> None:
        self.messages: deque[bytes] = deque()
        self.size = 0
        self.size_max = size_max


class _Lanes(dict[tuple[str, bool], Lane]):
    """Maps `(group, is for forwarded commands)` to a lane, which is created on first use."""

    def __missing__(self, key: tuple[str, bool]) -> Lane:
        lane = self[key] = Lane(FORWARDED_BYTES_MAX if key[1] else LANE_BYTES_MAX)
        return lane


class SendQueue:
    """The lanes for one peer. The sender, `PeerLink`, changes the fields directly, to save one call per message."""

    def __init__(self) -> None:
        self.lanes = _Lanes()
        #: The non-empty lanes, in the order in which they are served.
        self.turns: deque[Lane] = deque()
        self.size = 0

    def __len__(self) -> int:
        return sum([len(lane.messages) for lane in self.turns])

    def __iter__(self) -> Iterator[bytes]:
        for lane in self.turns:
            yield from lane.messages

    def clear(self) -> None:
        self.lanes.clear()
        self.turns.clear()
        self.size = 0
