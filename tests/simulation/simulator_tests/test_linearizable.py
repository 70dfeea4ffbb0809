"""Tests of the linearizability checker for a register."""

import random
from typing import Any

import pytest

from tests.simulation.checkers.linearizable import Operation, contradiction_in
from tests.simulation.checkers.linearizable_brute_force import has_order
from tests.simulation.checkers.linearization_search import Undecided

STEPS_MAX = 100_000
#: Number of tiny histories that are compared with the brute-force checker.
TWIN_HISTORIES = 400


def write(value: Any, asked: float, told: float | None) -> Operation:
    return Operation("c", "write", value, asked, told, told is not None)


def read(result: Any, asked: float, told: float) -> Operation:
    return Operation("c", "read", None, asked, told, True, result)


def swap(expected: Any, new: Any, result: bool | None, asked: float, told: float | None) -> Operation:
    return Operation("c", "swap", (expected, new), asked, told, told is not None, result)


LEGAL = {
    "nothing happened": [],
    "nothing is there at first": [read(None, 0, 1)],
    "overlapping reads may see old and new": [write(5, 0, 9), read(None, 1, 2), read(5, 3, 4)],
    "times that touch overlap": [write(5, 0, 1), write(6, 1, 2), read(5, 3, 4)],
    "an overwritten write was never seen": [write(1, 0, 5), write(2, 0, 5), read(2, 6, 7)],
    "an overlapping write may come after a told one": [write(2, 1, 2), write(0, 0, 6), read(0, 14, 15)],
    "an unknown write is seen late": [write(1, 0, None), write(2, 1, 2), read(1, 8, 9)],
    "an unknown write never happened": [write(1, 0, None), read(None, 8, 9)],
    "a swap finds what it expects": [swap(None, 1, True, 0, 1), swap(1, 2, True, 2, 3), read(2, 4, 5)],
    "a swap fails on another value": [write(1, 0, 1), swap(2, 3, False, 2, 3), read(1, 4, 5)],
    "an unknown swap makes a later one fail": [write(1, 0, 1), swap(1, 2, None, 2, None), swap(1, 3, False, 4, 5)],
    "a swap may come between two writes": [write(1, 0, 9), write(2, 0, 9), swap(1, 7, True, 0, 9), read(2, 10, 11)],
}
#: Each value is the size of the smallest counterexample and the history.
ILLEGAL = {
    "a value that nobody wrote": (1, [write(1, 0, 1), read(2, 2, 3)]),
    "a value before its write was asked for": (1, [read(1, 0, 1), write(1, 2, 3)]),
    "a stale read": (2, [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)]),
    "a lost write": (2, [write(1, 0, 1), read(None, 2, 3)]),
    "new, then old": (2, [write(1, 0, 9), read(1, 1, 2), read(None, 3, 4)]),
    "an unknown write undone": (2, [write(1, 0, None), read(1, 1, 2), read(None, 3, 4)]),
    "two swaps of one value": (2, [swap(None, 1, True, 0, 5), swap(None, 2, True, 0, 5)]),
    "a swap fails on what it expects": (2, [write(1, 0, 1), swap(1, 2, False, 2, 3)]),
}


@pytest.mark.parametrize("history", LEGAL.values(), ids=LEGAL)
def test_linearizable_history_is_accepted(history: list[Operation]) -> None:
    assert contradiction_in(history, STEPS_MAX) == contradiction_in(history[::-1], STEPS_MAX) == []


@pytest.mark.parametrize(("size", "history"), ILLEGAL.values(), ids=ILLEGAL)
def test_illegal_history_yields_a_minimal_counterexample(size: int, history: list[Operation]) -> None:
    assert len(contradiction_in(history, STEPS_MAX)) == size


def random_history(chance: random.Random) -> list[Operation]:
    values, horizon = chance.randint(1, 4), chance.choice((4, 8, 15, 25))
    history = []
    for _ in range(chance.randint(2, 7)):
        asked = chance.randrange(horizon)
        told = None if chance.random() < 0.2 else asked + chance.randrange(1, max(2, horizon // 2))
        kind = chance.choice(("read", "read", "write", "write", "swap"))
        if kind == "write":
            history.append(write(chance.randrange(values), asked, told))
        elif kind == "swap":
            expected = chance.choice((0, 0, 1, None))
            history.append(swap(expected, chance.randrange(values), chance.random() < 0.6, asked, told))
        elif told is not None:
            history.append(read(chance.choice((*range(values), None)), asked, told))
    return history


@pytest.mark.long
def test_checker_agrees_with_the_brute_force_checker() -> None:
    """The brute-force checker also confirms that each counterexample is contradictory and minimal."""
    chance, seen = random.Random("twin"), {True: 0, False: 0}
    for _ in range(TWIN_HISTORIES):
        history = random_history(chance)
        found = contradiction_in(history, STEPS_MAX)
        assert has_order(history) == (not found), history
        seen[not found] += 1
        if found:
            rest = [each for each in history if not any(each is other for other in found)]
            assert not has_order(history, rest)
            assert all(has_order(history, [*rest, spared]) for spared in found)
    assert min(seen.values()) > TWIN_HISTORIES // 8, seen


def test_search_gives_up_at_the_step_limit() -> None:
    with pytest.raises(Undecided):
        contradiction_in([write(number, 0, 99) for number in range(50)] + [read(7, 100, 101)], 20)
