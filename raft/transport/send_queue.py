"""Queues the outgoing messages of a stream in lanes. The lanes are served round-robin, one frame at a time.

Each group has one lane for forwarded commands and one lane for all other messages. On a slow link, one group may
have megabytes to send. With lanes, other groups do not wait behind that data, and a follower's replies do not wait
behind its forwarded commands. A lane is FIFO, so a message never overtakes the entries that it refers to.
"""

from collections import deque
from collections.abc import Iterator

#: Maximum messages and bytes in a lane. Further messages are dropped. Log entries never reach the byte limit: a
#: leader has at most `inflight_bytes_max` (8 MiB) plus one command unacknowledged for each follower.
LANE_MAX = 4096
LANE_BYTES_MAX = 16 << 20
#: The lower byte limit of a lane for forwarded commands. Further commands are not sent, and the caller retries
#: them. If such a command times out, its client can be sure that it was not executed.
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
    """The lanes of one stream. Hot path: `PeerLink` changes the fields directly, to save a call for each message."""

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
