"""Brute-force reference implementation of `linearizable`. It tries every order of a few operations."""

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from tests.simulation.checkers.linearizable import Operation


def has_order(left: Sequence[Operation], optional: Collection[Operation] = (), value: Any = None) -> bool:
    """Returns True if the operations in `left` are linearizable. The running time is exponential. The `optional`
    operations (compared by identity) either happened as recorded or did not happen."""
    certain = [each for each in left if each.known and not any(each is other for other in optional)]
    if not certain:
        return True
    first_told = min(each.told for each in left if each.known)
    for position, operation in enumerate(left):
        rest = [*left[:position], *left[position + 1 :]]
        if not any(operation is each for each in certain) and has_order(rest, optional, value):
            return True
        if operation.asked > first_told:
            continue
        if any(has_order(rest, optional, after) for after in _after(operation, value)):
            return True
    return False


def _after(operation: Operation, value: Any) -> Iterator[Any]:
    """Yields the value of the register after the operation, or nothing if the recorded result is impossible."""
    if operation.kind == "read":
        if not operation.known or operation.result == value:
            yield value
    elif operation.kind == "write":
        yield operation.value
    else:
        expected, new = operation.value
        if not operation.known or operation.result == (value == expected):
            yield new if value == expected else value
