"""Model of a register with reads, writes and swaps, for the linearizability search in `linearization_search`.

To *place* an operation means to choose its position in the linearization. These rules keep the search small:

- A write need not be placed if another write was placed while it was in progress. It may have happened just before
  that write, so that its value was never seen. A write therefore becomes a *debt* at its call, and placing any
  write ends the debt.
- A write is placed when a result needs its value. It is also placed at its return, if it is still a debt or if a
  later result may need its value.
- All values that appear in no result are merged into one value, `UNNAMED`.
- A write that may not have happened is never a debt. It is placed only when a result needs it. Among equivalent
  writes, the search uses the one that returns first.
- The search does not overwrite a value that a result still needs, unless another write can restore it.

If all written values are distinct, few choices remain. The fields of a configuration are:

    core     (current value, bit set of the placed swaps that certainly happened)
    spent    the writes and optional swaps that were placed
    owed     reads and failed swaps in progress that no value has satisfied yet, and writes that are still debts
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from heapq import heappop, heappush
from itertools import count
from typing import TYPE_CHECKING

from tests.simulation.checkers.linearization_search import (
    Configuration,
    Frontier,
    StepBudget,
    Timeline,
    bits,
    lowest,
    make_timeline,
    order_by_return,
)

if TYPE_CHECKING:
    from tests.simulation.checkers.linearizable import Operation

#: The number shared by all values that appear in no result. Other values are numbered from 1.
UNNAMED = 0


class Kind(Enum):
    """The role of an operation in the search."""

    #: Requires the value `expects`: a read, or a successful swap that changes nothing.
    SAME = auto()
    #: Requires any value except `expects`: a failed swap.
    OTHER = auto()
    #: Sets the value `writes`.
    WRITE = auto()
    #: Requires the value `expects` and sets `writes`.
    SWAP = auto()


@dataclass(slots=True)
class Step:
    """An operation, reduced to its precondition and its effect. `_number_values` replaces its values with numbers."""

    kind: Kind
    call: float
    #: None if the operation may take effect at any later time.
    end: float | None
    expects: object = None
    writes: object = None
    #: True if the operation certainly happened, so the linearization must include it.
    must: bool = True


class Register:
    """The history of one register, prepared for the search."""

    def __init__(self, operations: Sequence[Operation], optional: Collection[int] = ()) -> None:
        """`optional` has the indexes of operations that either happened as recorded or did not happen."""
        steps = _drop_idle(
            [
                step
                for position, operation in enumerate(operations)
                for step in _make_steps(operation, position in optional)
            ]
        )
        spans = [(step.call, step.end) for step in steps]
        self._steps = steps = [steps[i] for i in order_by_return(spans)]
        self.timeline: Timeline = make_timeline([(step.call, step.end) for step in steps])
        self._initial_value = _number_values(steps)
        self._make_masks()

    def _make_masks(self) -> None:
        values = 1 + max((max(step.expects, step.writes) for step in self._steps), default=UNNAMED)
        values = max(values, self._initial_value + 1)
        #: For each value, bit sets of the operations that write it, that swap it for another value, that are
        #: satisfied by it, and that produce it by a write or a swap.
        self._writers = [0] * values
        self._swappers = [0] * values
        self._suits = [0] * values
        self._sources = [0] * values
        #: For each value, the operations that certainly happened and require it.
        self._askers = [0] * values
        #: By value: rank of the last call in `_askers`, and of the last return of any operation that requires it.
        self._last_asked = [-1] * values
        self._asked_until = [-1] * values
        self._others_until = -1
        self._writes = self._swaps = self._must = self._others = 0
        for number, step in enumerate(self._steps):
            self._note_step(number, step)
        others_of = [0] * values
        for number in bits(self._others):
            others_of[self._steps[number].expects] |= 1 << number
        for value in range(values):
            self._suits[value] |= self._others & ~others_of[value]
        self._effects = self._writes | self._swaps

    def _note_step(self, number: int, step: Step) -> None:
        bit, call, end = 1 << number, self.timeline.calls[number], self.timeline.returns[number]
        if step.must:
            self._must |= bit
        if step.kind is Kind.WRITE:
            self._writes |= bit
            self._writers[step.writes] |= bit
        elif step.kind is Kind.SWAP:
            self._swaps |= bit
            self._swappers[step.expects] |= bit
        elif step.kind is Kind.SAME:
            self._suits[step.expects] |= bit
        else:
            self._others |= bit
            self._others_until = max(self._others_until, end)
        if step.kind in (Kind.WRITE, Kind.SWAP):
            self._sources[step.writes] |= bit
        if step.kind in (Kind.SAME, Kind.SWAP):
            self._asked_until[step.expects] = max(self._asked_until[step.expects], end)
            if step.must:
                self._askers[step.expects] |= bit
                self._last_asked[step.expects] = max(self._last_asked[step.expects], call)

    # Interface for the search. `at` is the rank of the current event.

    def initial(self) -> Configuration:
        """Returns the initial configuration, in which the register holds None."""
        return Configuration((self._initial_value, 0), 0, 0)

    def on_call(self, at: int, number: int, configuration: Configuration) -> Configuration:
        """Handles a call. A read that the current value satisfies is done. Other reads and certain writes become
        debts."""
        (value, swapped), spent, owed = configuration
        bit = 1 << number
        if bit & self._swaps or bit & self._suits[value] or not bit & self._must:
            return configuration
        return Configuration((value, swapped), spent, owed | bit)

    def on_return(self, at: int, number: int, configuration: Configuration) -> Configuration | None:
        """Handles a return that needs no decision, because the operation has happened or is optional and not
        useful. Otherwise returns None, and the search must branch with `options`."""
        (value, swapped), spent, owed = configuration
        bit = 1 << number
        if owed & bit or bit & self._swaps & self._must & ~swapped:
            return None
        if bit & self._effects & ~spent & ~swapped:
            result = self._steps[number].writes
            if self._asked_until[result] > at or self._others_until > at:
                return None
        return Configuration((value, swapped & ~bit), spent & ~bit, owed)

    def options(self, at: int, number: int, configuration: Configuration, effort: StepBudget) -> list[Configuration]:
        """Returns all configurations in which the operation has happened by its return, with the most promising
        last.

        Each one results from a chain of placements that ends as soon as the operation is placed or satisfied,
        because further placements can be made later. A write that is still a debt is placed itself. The case in
        which it is overwritten immediately is covered by placing the other write later.
        """
        bit = 1 << number
        found, tie = [], count()
        # Explore the cheapest chains first, because they make most of the others redundant.
        agenda, frontier = [(0, 0, configuration)], Frontier()
        while agenda:
            _, _, current = heappop(agenda)
            if current is not configuration and self._is_settled(bit, current):
                (value, swapped), spent, owed = current
                found.append(Configuration((value, swapped & ~bit), spent & ~bit, owed & ~bit))
                continue
            for after in self._placements(at, number, current):
                effort.spend(1)
                if frontier.add(after.core, after):
                    heappush(agenda, (after.spent.bit_count(), next(tie), after))
        found.reverse()
        is_due = configuration.owed & bit or bit & self._swaps & self._must
        if bit & self._effects and not is_due:
            result = self._steps[number].writes
            unused = configuration._replace(spent=configuration.spent | bit)
            if configuration.core[0] == result or not self._is_lost(at, result, unused):
                found.append(configuration)
        return found

    def _is_settled(self, bit: int, configuration: Configuration) -> bool:
        (_, swapped), spent, owed = configuration
        return bool(((spent | swapped) if bit & self._effects else ~owed) & bit)

    def _is_lost(self, at: int, value: int, configuration: Configuration) -> bool:
        """Returns True if a certain operation still requires the value and no remaining operation can produce it."""
        (_, swapped), spent, owed = configuration
        if (self._sources[value] & ~spent & ~swapped) >> self.timeline.returned[at]:
            return False
        unmet = owed | self._swaps & self.timeline.open[at] & ~swapped
        return self._last_asked[value] > at or bool(unmet & self._askers[value])

    def _placements(self, at: int, number: int, configuration: Configuration) -> Iterator[Configuration]:
        """Yields the result of each single placement that can help to satisfy operation `number` or another debt."""
        (value, swapped), spent, owed = configuration
        free = self.timeline.open[at] & ~spent & ~swapped
        swaps = free & self._swaps
        debts = owed & ~self._writes
        wanted = self._wanted(debts, swaps)
        if wanted is not None and 1 << number & self._effects:
            step = self._steps[number]
            wanted.add(step.writes if step.kind is Kind.WRITE else step.expects)

        is_lost = self._is_lost(at, value, configuration)
        tried = set()
        for swap in bits(swaps & self._swappers[value]):
            bit, result = 1 << swap, self._steps[swap].writes
            if bit & self._must:
                after = Configuration((result, swapped | bit), spent, owed & ~self._suits[result])
                if not self._is_lost(at, value, after):
                    yield after
            elif (wanted is None or result in wanted or swap == number) and not is_lost and result not in tried:
                tried.add(result)
                yield Configuration((result, swapped), spent | bit, owed & ~self._suits[result])

        if is_lost:
            return
        writes = free & self._writes
        if wanted is None:
            wanted = {self._steps[write].writes for write in bits(writes)}
        for result in sorted(wanted):
            write = lowest(writes & self._writers[result])
            # A write is useful only if it satisfies a debt, enables a swap, or is the returning operation itself.
            useful = write == number or debts & self._suits[result] or swaps & self._swappers[result]
            if write >= 0 and useful:
                after = owed & ~self._writes & ~self._suits[result]
                yield Configuration((result, swapped), spent | 1 << write, after)

    def _wanted(self, debts: int, swaps: int) -> set[int] | None:
        """Returns the values that operations in progress require, directly or through optional swaps. None means
        any value."""
        if debts & self._others:
            return None
        wanted = {self._steps[number].expects for number in bits(debts)}
        wanted.update(self._steps[number].expects for number in bits(swaps & self._must))
        optional = [self._steps[number] for number in bits(swaps & ~self._must)]
        grown = True
        while grown and optional:
            before = len(wanted)
            wanted.update(step.expects for step in optional if step.writes in wanted)
            grown = len(wanted) > before
        return wanted


def _make_steps(operation: Operation, is_optional: bool) -> list[Step]:
    """Returns a list with the operation's step, or an empty list if it has no precondition and no effect."""
    known = operation.known
    end = operation.told if known else None
    must = known and not is_optional
    if operation.kind == "read":
        step = Step(Kind.SAME, operation.asked, end, expects=operation.result)
    elif operation.kind == "write":
        step = Step(Kind.WRITE, operation.asked, end, writes=operation.value)
    else:
        expects, writes = operation.value
        kind = Kind.SAME if expects == writes else Kind.SWAP
        if known and not operation.result:
            kind = Kind.OTHER
        step = Step(kind, operation.asked, end, expects, writes)
    step.must = must
    return [step] if must or step.kind in (Kind.WRITE, Kind.SWAP) else []


def _drop_idle(steps: list[Step]) -> list[Step]:
    """Drops the optional writes and swaps that produce a value which no operation requires. A failed swap accepts
    any other value, so nothing can be dropped if the history has a failed swap."""
    if any(step.kind is Kind.OTHER for step in steps):
        return steps
    while True:
        asked = {step.expects for step in steps if step.kind is not Kind.WRITE}
        kept = [step for step in steps if step.must or step.writes in asked]
        if len(kept) == len(steps):
            return kept
        steps = kept


def _number_values(steps: list[Step]) -> int:
    """Replaces the values in the steps with numbers (`UNNAMED` if no step expects them). Returns the number of
    None."""
    numbers: dict[object, int] = {}
    for step in steps:
        if step.kind is not Kind.WRITE:
            numbers.setdefault(step.expects, len(numbers) + 1)
    for step in steps:
        step.expects = UNNAMED if step.kind is Kind.WRITE else numbers[step.expects]
        step.writes = numbers.get(step.writes, UNNAMED) if step.kind in (Kind.WRITE, Kind.SWAP) else UNNAMED
    return numbers.get(None, UNNAMED)
