"""Tests that tests/CHECKLIST.md has a row for each known bug of other Raft systems, and that its references exist."""

import re
from functools import cache
from pathlib import Path

import pytest

from tests.simulation.planted import load_bugs

TESTS = Path(__file__).parent
PAGE = (TESTS.parent / "docs/internals/testing.md").read_text("utf-8")
CHECKLIST = (TESTS / "CHECKLIST.md").read_text("utf-8")
#: Pairs of (bug number, the test or planted bug that covers it).
ROWS = [
    (int(number), catcher)
    for number, catcher in re.findall(r"^\| (\d+) \| [^|]+ \| `([^`|]+)` \|$", CHECKLIST, re.MULTILINE)
]
#: Maps each planted bug to the numbers of the known bugs that it reproduces. Bugs outside the core have no numbers.
PLANTED = {bug.name: bug.known for bug in load_bugs().values()}


@cache
def source(path: str) -> str:
    return (TESTS / path).read_text("utf-8")


def catches(number: int, catcher: str) -> bool:
    """Returns True if the reference `catcher` is valid for the known bug `number`.

    A reference is `planted: NAME`, a file under tests/, or `raft/core/test_log: NAME` for test_NAME in
    tests/raft/core/test_log.py.
    """
    place, _, name = catcher.partition(": ")
    if place == "planted":
        return name in PLANTED and (not PLANTED[name] or number in PLANTED[name])
    if name:
        return (TESTS / f"{place}.py").is_file() and f"def test_{name}(" in source(f"{place}.py")
    return (TESTS / place).is_file()


def test_every_known_bug_has_a_row():
    assert [number for number, _ in ROWS] == list(range(1, 83))


def test_every_reference_in_a_row_exists():
    """A planted bug must also have the number of its row."""
    assert [row for row in ROWS if not catches(*row)] == []


@pytest.mark.parametrize(
    "wrong", ["planted: no_such_bug", "planted: no_noop", "raft/core/test_log: no_such", "raft/no.txt"]
)
def test_an_invalid_reference_is_detected(wrong):
    assert not catches(1, wrong)


def test_the_paths_in_the_testing_page_exist():
    """Paths in docs/internals/testing.md are relative to the repository root."""
    named = re.findall(r"`((?:tests|services|raft|common)/[\w./*]+)`", PAGE)

    assert named
    assert [path for path in named if not list(TESTS.parent.glob(path))] == []
