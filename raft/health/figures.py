"""Defines the measurements that nodes exchange, and condenses samples into them. This module does no I/O."""

from collections import deque

from msgspec import Struct

from ..core.types import NodeId

#: A level describes this many seconds. A value is *usual* if `RECURRING_SECONDS` of them have reached it.
WINDOW_SECONDS, RECURRING_SECONDS = 6, 3
#: The quantile that selects the lower one of two middle samples.
LOW_MEDIAN = 0.499


class Level(Struct, frozen=True, array_like=True):
    """A delay in milliseconds. A node's `usual` value is compared with the `worst` values of its peers, so neither
    a single event nor a noisy host makes it sick."""

    usual: int = 0
    worst: int = 0


class Figures(Struct, frozen=True, array_like=True):
    """One node's measurements. The levels exist only during an examination."""

    #: False while the node starts, stops or is partitioned on request. Delays and disconnects are then no symptom.
    is_serving: bool = True
    #: The age of the oldest unfinished write to a log.
    write_age_ms: int = 0
    #: The duration of a write to a log.
    disk: Level | None = None
    #: The part of each second in which the process wanted to run and could not.
    pauses: Level | None = None
    #: The processor time per second that the process usually gets, and its limit.
    cpu_ms: int = 0
    cpu_limit_ms: int | None = None
    round_trips: dict[NodeId, Level] = {}
    #: True if the node sends more than its links carry. Its round trips then show its load.
    is_saturated: bool = False
    #: The peers whose connections keep breaking.
    unsteady: tuple[NodeId, ...] = ()


class Report(Struct, frozen=True, array_like=True):
    """The message that a node sends to all its peers. A later release may append fields here and to `Figures`."""

    #: The sender's monotonic clock and wall clock.
    steady_ms: int
    wall_ms: int
    #: The time on which the sender's majority agrees, or None if it knows fewer than three clocks.
    agreed_ms: int | None
    #: By peer: the arrival time of its last report minus that report's `steady_ms`. The sum of both directions is a
    #: round trip, because the difference of the two clocks cancels out.
    transits_ms: dict[NodeId, int]
    #: The longest recent delay of the sender's event loop.
    late_ms: int
    wants_examination: bool
    figures: Figures


class Series:
    """Turns samples into a `Level`. Each second is represented by the given quantile of its samples."""

    def __init__(self, quantile: float = LOW_MEDIAN) -> None:
        self._quantile = quantile
        self._samples: list[tuple[int, int]] = []
        self._seconds: deque[tuple[int, int]] = deque(maxlen=WINDOW_SECONDS)

    def add(self, delay_ms: int, *, is_explained: bool = False) -> None:
        """An *explained* delay has another known cause. It counts only for `Level.worst`."""
        self._samples.append((0 if is_explained else delay_ms, delay_ms))

    def end_second(self) -> Level:
        samples, self._samples = self._samples or [(0, 0)], []
        unexplained, total = (sorted(each)[int(self._quantile * len(each))] for each in zip(*samples, strict=True))
        self._seconds.append((unexplained, total))
        ranked = sorted(self._seconds, reverse=True)
        usual = ranked[RECURRING_SECONDS - 1][0] if len(ranked) >= RECURRING_SECONDS else 0
        return Level(usual, max(each for _, each in ranked))
