"""What waits for a stream: messages in lanes that take turns, a frame each.

On a slow line one group may have megabytes to send. Another group's messages do not wait behind them, and neither do
a follower's answers behind the commands that it forwards. Within a lane the order stays: what asks about entries
comes after them.
"""

from collections import deque
from collections.abc import Iterator

#: Messages that wait in a lane, and their bytes; what comes beyond either is dropped. What a leader may have on its
#: way to a follower (`inflight_bytes_max`, and a largest command beyond) fits in, so none of its entries is dropped.
LANE_MAX = 4096
LANE_BYTES_MAX = 16 << 20
#: Commands wait at their node instead, which can still say that they were not done.
FORWARDED_BYTES_MAX = 256 << 10


class Lane:
    """Messages of one group that keep their order, encoded."""

    __slots__ = ("messages", "size", "size_max")

    def __init__(self, size_max: int) -> None:
        self.messages: deque[bytes] = deque()
        self.size = 0
        self.size_max = size_max


class _Lanes(dict[tuple[str, bool], Lane]):
    """By group, and whether it is for commands that are forwarded."""

    def __missing__(self, key: tuple[str, bool]) -> Lane:
        lane = self[key] = Lane(FORWARDED_BYTES_MAX if key[1] else LANE_BYTES_MAX)
        return lane


class Waiting:
    """The lanes of one stream. `PeerLink` puts messages in and takes them out by itself: a call for each would be a
    call for each message."""

    def __init__(self) -> None:
        self.lanes = _Lanes()
        #: Those in which something waits, the next first.
        self.turns: deque[Lane] = deque()
        #: Bytes that wait in all of them.
        self.size = 0

    def __len__(self) -> int:
        return sum([len(lane.messages) for lane in self.turns])

    def __iter__(self) -> Iterator[bytes]:
        """The messages that wait, lane by lane."""
        for lane in self.turns:
            yield from lane.messages

    def clear(self) -> None:
        self.lanes.clear()
        self.turns.clear()
        self.size = 0
