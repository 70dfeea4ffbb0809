"""Provides the date on which most nodes agree, so that one wrong clock decides nothing. This module does no I/O.

A peer's clock is stored as its *offset* from this node's monotonic clock. So it keeps running between reports and
while the peer is down, and a jump of this node's own wall clock is outvoted at once.
"""

from collections.abc import Callable, Collection
from math import inf
from typing import NamedTuple

from ..core.quorum import quorum_size
from ..core.types import NodeId
from .figures import Report
from .sickness import Sickness

#: A node uses its own clock if that is this close to the median, because the estimate of another clock jitters.
TOLERANCE_MS = 250
#: A clock that is this far from a majority of the clocks makes its node sick.
WRONG_MS = 5_000
#: It must stay wrong for this long. If all clocks are set at once, their reports still arrive one by one.
CONFIRM_MS = 1_500
#: If the first two clocks of a larger group disagree, dates wait this long for a third one.
DISPUTE_MS = 60_000


class _Offset(NamedTuple):
    """The bounds of an offset. They differ because the time that a report has travelled is not known exactly."""

    low_ms: int
    high_ms: int

    def is_near(self, other: _Offset) -> bool:
        return max(self.low_ms - other.high_ms, other.low_ms - self.high_ms) <= WRONG_MS


class WallClock:
    """The median of the members' wall clocks. Two clocks have no majority, so each node then uses its own."""

    def __init__(self, wall_us: Callable[[], int], steady_ms: Callable[[], int]) -> None:
        self.own_us, self.steady_ms = wall_us, steady_ms
        self._offsets: dict[NodeId, _Offset] = {}
        #: The median offset if this node's clock is behind, and if it is ahead.
        self._median_ms = 0, 0
        #: The range in which this node's own offset is used.
        self._lowest_ms, self._highest_ms = -inf, inf
        self._checked_offset_ms = self._own_offset_ms()
        self._member_count = self._first_report_ms = 0
        #: The time since which each wrong clock has been wrong.
        self._wrong_since_ms: dict[NodeId, int] = {}

    def now_us(self) -> int:
        """Returns the Unix time in microseconds."""
        wall_us, steady_ms = self.own_us(), self.steady_ms()
        offset_ms = wall_us // 1000 - steady_ms
        if self._lowest_ms <= offset_ms <= self._highest_ms:
            return wall_us
        return 1000 * (steady_ms + self._median_ms[offset_ms > self._highest_ms])

    def now_ms(self) -> int:
        return self.now_us() // 1000

    def agreed_ms(self) -> int | None:
        """Returns the time if it is based on at least three clocks."""
        return self.now_ms() if len(self._offsets) > 1 else None

    def is_disputed(self) -> bool:
        """Returns True while the only two known clocks disagree, and a third node may still start."""
        if self._highest_ms < inf or self._member_count < 3 or self.steady_ms() - self._first_report_ms > DISPUTE_MS:
            return False
        own_ms = self._own_offset_ms()
        return any(not each.is_near(_Offset(own_ms, own_ms)) for each in self._offsets.values())

    def was_set(self) -> bool:
        """Returns True if this node's own clock has jumped since the last call."""
        before_ms, self._checked_offset_ms = self._checked_offset_ms, self._own_offset_ms()
        return abs(self._checked_offset_ms - before_ms) > TOLERANCE_MS

    def on_report(self, peer: NodeId, report: Report, arrived_ms: int, travelled_ms_max: int) -> None:
        def offset(wall_ms: int) -> _Offset:
            return _Offset(wall_ms - arrived_ms, wall_ms - arrived_ms + travelled_ms_max)

        if not self._offsets:
            self._first_report_ms = arrived_ms
        self._offsets[peer] = offset(report.wall_ms)
        if len(self._offsets) == 1 and report.agreed_ms is not None:
            # This node has started while another one is down. The peer still knows that node's clock.
            self._vote([offset(report.agreed_ms)] * 2)
        else:
            self._vote(self._offsets.values())

    def keep(self, members: Collection[NodeId]) -> None:
        """Forgets the clocks of removed members."""
        self._member_count = len(members)
        if self._offsets.keys() - members:
            self._offsets = {peer: each for peer, each in self._offsets.items() if peer in members}
            self._vote(self._offsets.values())

    def symptoms(self, own: NodeId) -> list[Sickness]:
        """Returns the nodes whose clocks stay far from a time on which a majority agrees. Call it regularly."""
        own_ms, now_ms = self._own_offset_ms(), self.steady_ms()
        offsets = {**self._offsets, own: _Offset(own_ms, own_ms)}
        median = sorted(offsets.values())[len(offsets) // 2]
        wrong = [node for node, each in offsets.items() if not each.is_near(median)]
        if not wrong or len(offsets) - len(wrong) < quorum_size(len(offsets)):
            self._wrong_since_ms.clear()
            return []
        self._wrong_since_ms = {node: self._wrong_since_ms.get(node, now_ms) for node in wrong}
        confirmed = [node for node, since_ms in self._wrong_since_ms.items() if now_ms - since_ms >= CONFIRM_MS]
        return [Sickness(node, "wrong_clock", offsets[node].low_ms - median.low_ms) for node in confirmed]

    def _own_offset_ms(self) -> int:
        return self.own_us() // 1000 - self.steady_ms()

    def _vote(self, peers: Collection[_Offset]) -> None:
        """The own clock is replaced only if a majority of all clocks is on the same side of it."""
        majority = quorum_size(len(peers) + 1)
        if len(peers) < majority:
            self._lowest_ms, self._highest_ms = -inf, inf
            return
        lows, highs = map(sorted, zip(*peers, strict=True))
        self._median_ms = lows[-majority], lows[majority - 1]
        self._lowest_ms, self._highest_ms = lows[-majority] - TOLERANCE_MS, highs[majority - 1] + TOLERANCE_MS
