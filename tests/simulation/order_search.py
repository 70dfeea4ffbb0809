"""The search for an order: just-in-time linearization (Lowe 2017) with memory (Wing and Gong 1993).

The search walks through the events of a register's history, calls and returns, in time order. A *configuration* is
what may have happened so far, `(core, spent, owed)`. Nothing is decided before it must be. When an operation returns
and the configuration does not have its effect yet, the model lists every way in which it can have happened by now.
The walk is depth first. It drops a configuration if it has seen an equal or better one at the same event. Better
means: the same `core` and a subset of `spent` (means that are used up) and of `owed` (debts that are open).
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from tests.simulation.register import Register

#: Rank of the return of an operation that may take effect at any later time.
NEVER = 1 << 62


class Undecided(Exception):
    """The search was given up: the history may be linearizable or not."""


@dataclass(slots=True)
class Effort:
    """Steps that may still be spent: events walked over, configurations listed. One takes some 10 to 50 us."""

    left: int

    def spend(self, steps: int) -> None:
        """Raises: Undecided when there are none left."""
        self.left -= steps
        if self.left < 0:
            raise Undecided("the search grew too large")


class Configuration(NamedTuple):
    """What may have happened up to an event."""

    #: What the register holds, and so on; configurations of different cores are not comparable.
    core: Hashable
    #: Bit per operation: a means that is used up. Fewer is better.
    spent: int
    #: Bit per operation: a debt that falls due at its return. Fewer is better.
    owed: int


class Frontier:
    """The configurations that were seen and that nothing better was seen than."""

    __slots__ = ("_seen",)

    def __init__(self) -> None:
        self._seen: dict[Hashable, list[tuple[int, int]]] = {}

    def add(self, place: Hashable, configuration: Configuration) -> bool:
        """Notes the configuration, unless an equal or better one was seen at this place before: then False."""
        _, spent, owed = configuration
        seen = self._seen.setdefault(place, [])
        for other_spent, other_owed in seen:
            if not other_spent & ~spent and not other_owed & ~owed:
                return False
        seen.append((spent, owed))
        return True


class Event(NamedTuple):
    """A call or a return of one operation, by its number."""

    is_return: bool
    number: int


@dataclass(slots=True)
class Timeline:
    """Operations of one key, numbered by their return (unknown ones last, by their call), and their events.

    Memory grows with the square of the operations: 25 MB for 10,000 of one key.
    """

    events: list[Event] = field(default_factory=list)
    #: Rank of each operation's call and return among the events; NEVER for a return that bounds nothing.
    calls: list[int] = field(default_factory=list)
    returns: list[int] = field(default_factory=list)
    #: For each event: a bit for each operation that was called by then and has not returned before it.
    open: list[int] = field(default_factory=list)
    #: For each event: how many operations returned before it; these have the lowest numbers.
    returned: list[int] = field(default_factory=list)


def order_by_return(spans: list[tuple[float, float | None]]) -> list[int]:
    """Positions of the `(call, return)` pairs in the order in which a `Timeline` numbers them."""
    return sorted(range(len(spans)), key=lambda i: (spans[i][1] is None, spans[i][1] or 0, spans[i][0]))


def make_timeline(spans: list[tuple[float, float | None]]) -> Timeline:
    """The timeline of `(call, return)` pairs that are in the order of `order_by_return` already."""
    moments = [(call, False, number) for number, (call, _) in enumerate(spans)]
    moments += [(end, True, number) for number, (_, end) in enumerate(spans) if end is not None]
    # Calls go before returns of the same time: operations that touch count as overlapping.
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
    """Numbers of the bits that are set, lowest first."""
    while mask:
        low = mask & -mask
        yield low.bit_length() - 1
        mask ^= low


def lowest(mask: int) -> int:
    """Number of the lowest bit that is set; -1 for none."""
    return (mask & -mask).bit_length() - 1


def has_order(register: Register, effort: Effort) -> bool:
    """Whether its operations can be put in a legal order. Raises: Undecided, when `effort` is used up."""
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
