"""Whether the reads, writes and swaps of one register have an order in which all that was told is true.

    read     gives the value; nothing (None) until something is written
    write    puts its value
    swap     has `(expected, new)`: gives True if it found `expected` and put `new`, else False, without effect

An operation came before another when it was told *earlier* than the other was asked; equal times count as
overlapping. What is `known` took effect at one moment between the two and gave `result`. What is not may take effect
once, at any moment after it was asked, or never.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from tests.simulation.order_search import Effort, Undecided, has_order
from tests.simulation.register import Register

#: Steps for one attempt to say it with fewer operations.
ATTEMPT_STEPS_MAX = 20_000


@dataclass(frozen=True, slots=True)
class Operation:
    """What one client asked, and what came of it."""

    client: str
    kind: str
    value: Any
    asked: float
    #: None: the client was not told.
    told: float | None
    known: bool
    result: Any = None


def contradiction_in(operations: Sequence[Operation], steps_max: int) -> list[Operation]:
    """A few known operations that cannot all be true, whatever became of the others; none where all can.

    Raises:
        Undecided: it was not found out within so many steps.
    """
    if has_order(Register(operations), Effort(steps_max)):
        return []
    return [operations[position] for position in _thinned(operations)]


def _thinned(operations: Sequence[Operation]) -> list[int]:
    """Leave out halves, quarters and so on, down to single operations, wherever the rest still contradicts itself.

    An operation is left out by making it optional: it happened as it says, or not at all. To drop it would blame each
    read whose write is gone.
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
        return not has_order(Register(operations, optional), Effort(ATTEMPT_STEPS_MAX))
    except Undecided:
        return False
