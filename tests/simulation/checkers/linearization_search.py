"""Searches for a linearization: just-in-time linearization (Lowe 2017) with memoization (Wing and Gong 1993).

The search walks through the calls and returns of a register's history in time order. A *configuration* `(core,
spent, owed)` describes one possible state of the history so far. Decisions are made as late as possible. If an
operation returns and has not taken effect in the configuration yet, the model lists all ways in which it can have
taken effect.

The search is depth first. It drops a configuration if it has seen an equal or better one at the same event. A
configuration is better if it has the same `core` and subsets of `spent` and `owed`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from tests.simulation.checkers.register import Register

#: Rank of the return event for an operation that may take effect at any later time.
NEVER = 1 << 62


class Undecided(Exception):
    """The search reached its step limit. The history may or may not be linearizable."""


@dataclass(slots=True)
class StepBudget:
    """The remaining step budget. A step visits one event or lists one configuration, and takes about 10 to 50 us."""

    left: int

    def spend(self, steps: int) -> None:
        self.left -= steps
        if self.left < 0:
            raise Undecided("the search grew too large")


class Configuration(NamedTuple):
    """One possible state of the history at an event."""

    #: The model's state, such as the register value. Configurations with different cores are not comparable.
    core: Hashable
    #: Bit set of the operations that are used up and cannot explain another result. Fewer is better.
    spent: int
    #: Bit set of the operations that must still take effect before they return. Fewer is better.
    owed: int


class Frontier:
    """Remembers visited configurations, so that the search can skip equal or worse ones."""

    __slots__ = ("_seen",)

    def __init__(self) -> None:
        self._seen: dict[Hashable, list[tuple[int, int]]] = {}

    def add(self, place: Hashable, configuration: Configuration) -> bool:
        """Records the configuration and returns True, unless an equal or better one was already seen at `place`."""
        _, spent, owed = configuration
        seen = self._seen.setdefault(place, [])
        for other_spent, other_owed in seen:
            if not other_spent & ~spent and not other_owed & ~owed:
                return False
        seen.append((spent, owed))
        return True


class Event(NamedTuple):
    """The call or the return of the operation with this number."""

    is_return: bool
    number: int


@dataclass(slots=True)
class Timeline:
    """The calls and returns of the operations on one key.

    Operations are numbered in the order of their returns. Operations without a return come last, in call order.
    Memory use is quadratic: 25 MB for 10,000 operations.
    """

    events: list[Event] = field(default_factory=list)
    #: For each operation, the rank of its call and of its return in `events`. `NEVER` means that it has no return.
    calls: list[int] = field(default_factory=list)
    returns: list[int] = field(default_factory=list)
    #: For each event, the bit set of the operations in progress, including the operation of that event.
    open: list[int] = field(default_factory=list)
    #: For each event, the number of operations that returned before it. These operations have the lowest numbers.
    returned: list[int] = field(default_factory=list)


def order_by_return(spans: list[tuple[float, float | None]]) -> list[int]:
    """Returns the indexes of the `(call, return)` pairs in the order in which a `Timeline` numbers them."""
    return sorted(range(len(spans)), key=lambda i: (spans[i][1] is None, spans[i][1] or 0, spans[i][0]))


def make_timeline(spans: list[tuple[float, float | None]]) -> Timeline:
    """Builds the timeline. The `(call, return)` pairs must be sorted as by `order_by_return`."""
    moments = [(call, False, number) for number, (call, _) in enumerate(spans)]
    moments += [(end, True, number) for number, (_, end) in enumerate(spans) if end is not None]
    # At equal times, calls sort before returns, so operations that touch count as overlapping.
    moments.sort()
    timeline = Timeline(calls=[0] * len(spans), returns=[NEVER] * len(spans))
    open_now = returned = 0
    for rank, (_, is_return, number) in enumerate(moments):
        timeline.events.append(Event(is_return, number))
        timeline.returned.append(returned)
        if is_return:
            timeline.returns[number] = rank
            timeline.open.append(open_now)
            open_now &= ~(1 << number)
            returned += 1
        else:
            timeline.calls[number] = rank
            open_now |= 1 << number
            timeline.open.append(open_now)
    return timeline


def bits(mask: int) -> Iterator[int]:
    """Yields the positions of the set bits, lowest first."""
    while mask:
        low = mask & -mask
        yield low.bit_length() - 1
        mask ^= low


def lowest(mask: int) -> int:
    """Returns the position of the lowest set bit, or -1 if the mask is 0."""
    return (mask & -mask).bit_length() - 1


def has_order(register: Register, effort: StepBudget) -> bool:
    """Returns True if the register's history is linearizable. Raises `Undecided` if `effort` is exhausted."""
    events = register.timeline.events
    frontier = Frontier()
    stack = [(0, register.initial())]
    while stack:
        start, configuration = stack.pop()
        at = start
        while at < len(events):
            is_return, number = events[at]
            step = register.on_return if is_return else register.on_call
            after = step(at, number, configuration)
            if after is None:
                break
            configuration = after
            at += 1
        else:
            return True
        effort.spend(at - start + 1)
        if events[at].is_return:
            options = register.options(at, events[at].number, configuration, effort)
            stack.extend((at + 1, option) for option in options if frontier.add((at, option.core), option))
    return False
