"""Linearizability checker for the reads, writes and compare-and-swaps of one register.

    read     returns the value, or None before the first write
    write    sets the value
    swap     takes `(expected, new)`; sets `new` and returns True if the value is `expected`, else returns False

Operation A precedes operation B if A returned strictly before B was called. Equal times count as overlapping. A
`known` operation took effect at one moment between call and return, and returned `result`. Any other operation
takes effect once at any time after its call, or never.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from tests.simulation.checkers.linearization_search import StepBudget, Undecided, has_order
from tests.simulation.checkers.register import Register

#: Step limit for one attempt to shrink a counterexample.
ATTEMPT_STEPS_MAX = 20_000


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation of a client. `asked` and `told` are the times of its call and its return."""

    client: str
    kind: str
    value: Any
    asked: float
    #: None if the client received no response.
    told: float | None
    known: bool
    result: Any = None


def contradiction_in(operations: Sequence[Operation], steps_max: int) -> list[Operation]:
    """Returns a small set of known operations that contradict each other, or [] if the history is linearizable.
    Raises `Undecided` if the search needs more than `steps_max` steps."""
    if has_order(Register(operations), StepBudget(steps_max)):
        return []
    return [operations[position] for position in _thinned(operations)]


def _thinned(operations: Sequence[Operation]) -> list[int]:
    """Shrinks a counterexample by leaving out halves, quarters and so on, as long as a contradiction remains.

    An operation is left out by making it optional: it either happened as recorded or did not happen. Deleting a
    write would create a false contradiction for every read of its value.
    """
    kept = [position for position, operation in enumerate(operations) if operation.known]
    size = len(kept)
    while size > 1 and len(kept) > 1:
        size = (min(size, len(kept)) + 1) // 2
        start = 0
        while start < len(kept):
            fewer = kept[:start] + kept[start + size :]
            if _contradicts(operations, fewer):
                kept = fewer
            else:
                start += size
    return kept


def _contradicts(operations: Sequence[Operation], kept: Collection[int]) -> bool:
    optional = set(range(len(operations))).difference(kept)
    try:
        return not has_order(Register(operations, optional), StepBudget(ATTEMPT_STEPS_MAX))
    except Undecided:
        return False
