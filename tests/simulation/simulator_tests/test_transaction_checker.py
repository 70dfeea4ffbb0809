"""Tests the checker of strict serializability with examples, and against a search of all serial orders."""

from collections import Counter, defaultdict
from itertools import combinations, permutations
from random import Random

import pytest

from tests.simulation.checkers.transaction_checker import Append, Length, Read, Step, Transaction, anomaly_in


def parse(text: str) -> list[Transaction]:
    """Parses `began ended steps; ...`. An end with `?` is unknown, and with `!` aborted. `x+a` appends, `x=ab` reads,
    `x#2` reads a length, and `x>1` a minimum length."""
    history = []
    for number, part in enumerate(text.split(";")):
        began, ended, *words = part.split()
        ended_us = int(ended[0]) if ended[0].isdigit() else None
        history.append(Transaction(f"T{number}", [*map(parse_step, words)], int(began), ended_us, "!" in ended))
    return history


def parse_step(word: str) -> Step:
    key, sign, rest = word[0], word[1], word[2:]
    if sign in "#>":
        return Length(key, int(rest), sign == ">")
    return Append(key, rest) if sign == "+" else Read(key, tuple(rest))


EXAMPLES = {
    "concurrent reads": ("0 9 x+a y+b; 1 4 y=b; 3 5 x=", ""),
    "unknown and never applied": ("0 ? x+a; 1 2 x=", ""),
    "unknown and applied late": ("0 ? x+a; 1 2 x+b; 3 4 x=b; 5 6 x=ba", ""),
    "existence shows no length": ("0 1 x+a x+b; 2 3 x>1; 4 5 x=ab", ""),
    "unknown and half applied": ("0 ? x+a y+b; 1 2 y=b; 3 4 x=", "dependency cycle"),
    "stale read": ("0 1 x+a; 1 2 x=", "dependency cycle"),
    "write cycle": ("0 9 x+a y+b; 0 9 x+c y+d; 0 9 x=ac y=db", "dependency cycle"),
    "write skew": ("0 9 x= y+a; 0 9 y= x+b", "dependency cycle"),
    "long fork": ("0 9 x+a; 0 9 y+b; 0 9 x=a y=; 0 9 x= y=b", "dependency cycle"),
    "early listing": ("0 7 x+a y+b; 1 2 y>1; 3 4 x=; 8 9 x=a y=b", "dependency cycle"),
    "aborted": ("0 ! x+a; 1 2 x=a", "aborted read"),
    "published": ("0 1! x+a", "message of an aborted transaction"),
    "intermediate": ("0 9 x+a x+b; 1 2 x=a", "intermediate read"),
    "applied twice": ("0 1 x+a; 2 3 x=aa", "duplicate element"),
    "diverged": ("0 9 x+a; 0 9 x+b; 1 2 x=ab; 1 2 x=ba", "incompatible orders"),
    "garbage": ("0 1 x=a", "element without a writer"),
    "reversed": ("0 1 x+a x+b; 2 3 x=ba", "appends out of order"),
    "own append is missing": ("0 1 x+a x=", "wrong view of own appends"),
    "own append is early": ("0 1 x=a x+a", "wrong view of own appends"),
    "counted and lost": ("0 ? x+a; 1 2 x#1; 3 4 x=", "lost element"),
}


@pytest.mark.parametrize(("text", "expected"), EXAMPLES.values(), ids=EXAMPLES)
def test_an_anomaly_is_named(text, expected):
    assert expected == anomaly_in(parse(text)).partition("\n")[0]


def test_a_report_has_only_the_transactions_of_a_short_cycle():
    report = anomaly_in(parse("0 9 x+a y+b; 1 2 y=b; 3 4 z+c; 5 6 z=c; 7 8 x="))

    assert sorted(line.strip() for line in report.splitlines()[1:-1]) == [
        "T0 (0.000000 to 0.000009): x += a, y += b  --wr y-->",
        "T1 (0.000001 to 0.000002): y = [b]  --real time-->",
        "T4 (0.000007 to 0.000008): x = []  --rw x-->",
    ]


def is_valid_order(order: tuple[Transaction, ...]) -> bool:
    lists = defaultdict(tuple)
    for step in (step for each in order for step in each.steps):
        found = lists[step.key]
        if isinstance(step, Append):
            lists[step.key] += (step.element,)
        elif isinstance(step, Read):
            if found != step.elements:
                return False
        elif len(found) < step.length or (len(found) > step.length and not step.is_minimum):
            return False
    return all(b.ended_us is None or b.ended_us > a.began_us for a, b in combinations(order, 2))


def has_valid_order(history: list[Transaction]) -> bool:
    ended = [each for each in history if each.ended_us is not None]
    unknown = [each for each in history if each.ended_us is None and not each.is_aborted]
    subsets = (subset for size in range(len(unknown) + 1) for subset in combinations(unknown, size))
    return any(is_valid_order(order) for subset in subsets for order in permutations([*ended, *subset]))


def random_history(random: Random) -> list[Transaction]:
    """Runs transactions one by one, with occasional wrong reads, appends, times and outcomes."""
    lists, history, has_final_read = {"x": [], "y": []}, [], random.random() < 0.5
    for number in range(random.randint(2, 4)):
        steps, is_read_only = [], random.random() < 0.4
        for key in random.choices("xy", k=random.randint(1, 3)):
            length = random.randint(0, len(lists[key])) if random.random() < 0.25 else len(lists[key])
            if not is_read_only and random.random() < 0.7:
                steps.append(Append(key, f"{number}.{len(steps)}"))
                lists[key][length:length] = [steps[-1].element] * random.choices((0, 1, 2), (4, 40, 1))[0]
            elif has_final_read and Append not in map(type, steps) and random.random() < 0.5:
                steps.append(Length(key, length + (random.random() < 0.1), random.random() < 0.5))
            else:
                steps.append(Read(key, tuple(lists[key][:length])))
        began = number + random.randint(-2, 2)
        if random.random() < 0.25:
            appends = [step for step in steps if isinstance(step, Append)]
            history.append(Transaction("", appends, began, is_aborted=random.random() < 0.2))
        else:
            history.append(Transaction("", steps, began, began + random.randint(1, 5)))
    final = Transaction("", [Read(key, tuple(elements)) for key, elements in lists.items()], 20, 21)
    return [*history, final] if has_final_read else history


@pytest.mark.long
@pytest.mark.parametrize("count", [2_000, pytest.param(50_000, marks=pytest.mark.nightly)])
def test_the_checker_agrees_with_a_search_of_all_orders(count):
    verdicts = Counter()
    for seed in range(count):
        history = random_history(Random(seed))
        report = anomaly_in(history)
        assert has_valid_order(history) == (not report), (seed, report)
        verdicts[report.partition("\n")[0]] += 1

    assert min(verdicts[""], verdicts["dependency cycle"]) > count / 10
