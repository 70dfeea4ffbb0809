"""Defines the MESI transition table and the directory, which records the nodes that cache a line and their states.

A *line* is a key with its value. A *holder* is a node that caches the line, and a *fill* is a read by a node. A state
change that is not in `TRANSITIONS` raises `IllegalTransition`. Each node has its own state for a line:

    M  this node wrote the line last, and no other node has read it since
    E  only this node holds the line, and it did not write it
    S  several nodes may hold the line
    I  this node does not hold the line

A `Directory` is the immutable set of a line's holders and their states. Few combinations are possible: one node in
M, one node in E, or a set of nodes in S. So all lines with the same combination share one `Directory` object. A line
then needs only one pointer, and a transition needs only one dict lookup.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from types import MappingProxyType
from typing import Final, Literal

State = Literal["M", "E", "S", "I"]

M: Final = "M"
E: Final = "E"
S: Final = "S"
I: Final = "I"  # noqa: E741 - the protocol's own letter
STATES: tuple[State, ...] = (M, E, S, I)

#: Sorted `(node, state)` pairs. Nodes in state I are omitted.
Holders = tuple[tuple[str, State], ...]


class Event(Enum):
    """An event on a line, from the view of one node."""

    #: This node wrote the line.
    OWN_WRITE = "own write"
    #: Another node wrote the line.
    OTHER_WRITE = "other write"
    #: This node read the line, and no other node holds it.
    OWN_FILL_ALONE = "own fill, alone"
    #: This node read the line, and another node holds it.
    OWN_FILL_SHARED = "own fill, shared"
    #: Another node read the line and was not a holder before.
    OTHER_FILL = "other fill"
    #: The line was deleted, expired, evicted, invalidated by a tag, or written by a node that keeps no copy.
    DROP = "drop"


TRANSITIONS: Mapping[tuple[State, Event], State] = MappingProxyType(
    {
        (I, Event.OWN_WRITE): M,
        (I, Event.OTHER_WRITE): I,
        (I, Event.OWN_FILL_ALONE): E,
        (I, Event.OWN_FILL_SHARED): S,
        (I, Event.OTHER_FILL): I,
        (I, Event.DROP): I,
        (S, Event.OWN_WRITE): M,
        (S, Event.OTHER_WRITE): I,
        (S, Event.OWN_FILL_SHARED): S,
        (S, Event.OTHER_FILL): S,
        (S, Event.DROP): I,
        (E, Event.OWN_WRITE): M,
        (E, Event.OTHER_WRITE): I,
        (E, Event.OWN_FILL_ALONE): E,
        (E, Event.OTHER_FILL): S,
        (E, Event.DROP): I,
        (M, Event.OWN_WRITE): M,
        (M, Event.OTHER_WRITE): I,
        (M, Event.OWN_FILL_ALONE): M,
        (M, Event.OTHER_FILL): S,
        (M, Event.DROP): I,
    }
)


class IllegalTransition(AssertionError):
    """An event occurred that the protocol forbids in this state. The directory is corrupt."""

    def __init__(self, state: State, event: Event) -> None:
        super().__init__(f"illegal event for a line in state {state}: {event.value}")


def next_state(state: State, event: Event) -> State:
    try:
        return TRANSITIONS[state, event]
    except KeyError:
        raise IllegalTransition(state, event) from None


class Directory:
    """A set of holders. `Directories` creates and interns all instances, so equal sets are the same object."""

    __slots__ = ("_after_fill", "_after_write", "_registry", "_shared", "_states", "holders", "lines")

    def __init__(self, registry: Directories, holders: Holders) -> None:
        self.holders = holders
        #: Number of lines that currently have this directory.
        self.lines = 0
        self._registry = registry
        self._states = dict(holders)
        self._after_write: dict[str, Directory] = {}
        self._after_fill: dict[str, Directory] = {}
        self._shared: dict[tuple[str, ...], Directory] = {}

    def __repr__(self) -> str:
        return f"Directory({', '.join(f'{node}:{state}' for node, state in self.holders)})"

    def state_of(self, node: str) -> State:
        return self._states.get(node, I)

    def after_write(self, node: str) -> Directory:
        found = self._after_write.get(node)
        if found is None:
            found = self._after_write[node] = self._step(node, Event.OWN_WRITE, Event.OTHER_WRITE)
        return found

    def after_fill(self, node: str) -> Directory:
        """Returns the directory after `node` has read the line. No state changes if `node` is already a holder."""
        found = self._after_fill.get(node)
        if found is None:
            found = self._after_fill[node] = self._filled(node)
        return found

    def shared_with(self, sharers: tuple[str, ...]) -> Directory:
        """Returns the directory after a fill by each of `sharers`. A line without a holder gets none."""
        found = self._shared.get(sharers)
        if found is None:
            nodes = {*self._states, *sharers}
            is_unchanged = not self.holders or len(nodes) == len(self.holders)
            found = self._shared[sharers] = self if is_unchanged else self._registry.of((node, S) for node in nodes)
        return found

    def _filled(self, node: str) -> Directory:
        others = any(holder != node for holder, _ in self.holders)
        own = Event.OWN_FILL_SHARED if others else Event.OWN_FILL_ALONE
        if node in self._states:
            assert next_state(self._states[node], own) == self._states[node]
            return self
        return self._step(node, own, Event.OTHER_FILL)

    def _step(self, node: str, own: Event, other: Event) -> Directory:
        """Applies the event `own` to `node` and `other` to all other holders. Returns the resulting directory."""
        after = {holder: next_state(state, other) for holder, state in self.holders if holder != node}
        after[node] = next_state(self.state_of(node), own)
        return self._registry.of((holder, state) for holder, state in after.items() if state != I)


class Directories:
    def __init__(self) -> None:
        self._known: dict[Holders, Directory] = {}
        self.empty = self.of(())

    def __iter__(self) -> Iterator[Directory]:
        return iter(self._known.values())

    def of(self, holders: Iterable[tuple[str, State]]) -> Directory:
        """Returns the shared `Directory` for these holders. Asserts that a node in M or E is the only holder."""
        key = tuple(sorted((node, state) for node, state in holders))
        found = self._known.get(key)
        if found is None:
            alone = [node for node, state in key if state in (M, E)]
            assert not alone or len(key) == 1, f"{alone} cannot own a line that others hold: {key}"
            assert all(state in (M, E, S) for _, state in key), f"no such state: {key}"
            found = self._known[key] = Directory(self, key)
        return found

    def count_by_state(self, node: str) -> dict[State, int]:
        """Counts the lines by their state at `node`. The lines that `node` does not hold count as state `I`."""
        counted = dict.fromkeys(STATES, 0)
        for directory in self._known.values():
            counted[directory.state_of(node)] += directory.lines
        return counted
