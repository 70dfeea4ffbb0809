"""Defines the measurements that nodes exchange, and condenses samples into them. This module does no I/O."""

from collections import deque
from collections.abc import Mapping
from statistics import median_high, median_low
from typing import NamedTuple

from msgspec import Struct

from ..core.types import NodeId

#: A level describes this many seconds. A value is *usual* if `RECURRING_SECONDS` of them have reached it.
WINDOW_SECONDS, RECURRING_SECONDS = 6, 3
#: A link or a node counts as unsteady if it has at least this many more losses than the others.
RECURRING_LOSSES = 2
#: A loss of a connection, or a recurring backlog, is reported for this long. Both tend to return.
REMEMBERED_MS = 150_000
#: The quantile that selects the lower one of two middle samples.
LOW_MEDIAN = 0.499


class Level(Struct, frozen=True, array_like=True):
    """A delay in milliseconds. A node's `usual` value is compared with the `worst` values of its peers, so neither
    a single event nor a noisy host makes it sick."""

    usual: int = 0
    worst: int = 0
    #: The delay of a typical request, whatever its cause.
    median: int = 0
    #: The seconds without samples. A link that has any was down, and is no standard for other links.
    missed_seconds: int = 0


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
    #: The processor time per second that the process usually gets, and the most that it could get.
    cpu_ms: int = 0
    cpu_available_ms: int | None = None
    round_trips: dict[NodeId, Level] = {}
    #: True if the node has recently sent more than one of its links carries. Round trips then show the load.
    is_saturated: bool = False
    #: The peers whose connections keep breaking.
    unsteady: tuple[NodeId, ...] = ()
    #: By peer: how often its connection has broken recently.
    losses: dict[NodeId, int] = {}
    #: The results of the node's own transfers: causes, and a new leader by group. See `raft.health.succession`.
    doubted: tuple[str, ...] = ()
    corrections: dict[str, NodeId] = {}


def link_losses(figures: Mapping[NodeId, Figures], one: NodeId, other: NodeId) -> int:
    """Returns how often the link between two nodes has broken. A loss that only one end remembers was a crash."""
    return min(figures[one].losses.get(other, 0), figures[other].losses.get(one, 0))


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


class _Second(NamedTuple):
    unexplained_ms: int
    total_ms: int
    median_ms: int


class Series:
    """Turns samples into a `Level`. Each second is represented by the given quantile of its samples."""

    def __init__(self, quantile: float = LOW_MEDIAN, missed_seconds: int = 0) -> None:
        self._quantile = quantile
        self._samples: list[tuple[int, int]] = []
        self._seconds: deque[_Second | None] = deque([None] * min(missed_seconds, WINDOW_SECONDS), WINDOW_SECONDS)

    def add(self, delay_ms: int, *, is_explained: bool = False) -> None:
        """An *explained* delay has another known cause. It does not count for `Level.usual`."""
        self._samples.append((0 if is_explained else delay_ms, delay_ms))

    def miss_last_second(self) -> None:
        if self._seconds:
            self._seconds[-1] = None

    def end_second(self) -> Level | None:
        """Returns None if no second of the window has a sample."""
        self._seconds.append(self._condense() if self._samples else None)
        self._samples = []
        if not (ranked := sorted(filter(None, self._seconds), reverse=True)):
            return None
        return Level(
            usual=ranked[RECURRING_SECONDS - 1].unexplained_ms if len(ranked) >= RECURRING_SECONDS else 0,
            worst=max(each.total_ms for each in ranked),
            median=median_high(each.median_ms for each in ranked),
            missed_seconds=len(self._seconds) - len(ranked),
        )

    def _condense(self) -> _Second:
        unexplained, total = (sorted(each) for each in zip(*self._samples, strict=True))
        chosen = int(self._quantile * len(total))
        return _Second(unexplained[chosen], total[chosen], median_low(total))
