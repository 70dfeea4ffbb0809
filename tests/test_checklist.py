"""tests/CHECKLIST.md has a row for every known bug of other Raft systems, and what a row names exists."""

import re
from functools import cache
from pathlib import Path

import pytest

from tests.sim.planted import load_bugs
from tests.simulation.planted import load_planted

TESTS = Path(__file__).parent
PAGE = (TESTS.parent / "docs" / "testing.md").read_text("utf-8")
CHECKLIST = (TESTS / "CHECKLIST.md").read_text("utf-8")
#: Number, and the one thing that catches the bug.
ROWS = [
    (int(number), catcher)
    for number, catcher in re.findall(r"^\| (\d+) \| [^|]+ \| `([^`|]+)` \|$", CHECKLIST, re.MULTILINE)
]
#: By name, the numbers of the known bugs that a planted one is; those around the core have none.
PLANTED = {
    **{name: () for name in load_planted()},
    **{bug.name: bug.known for bug in load_bugs().values()},
}


@cache
def source(path: str) -> str:
    return (TESTS / path).read_text("utf-8")


def catches(number: int, catcher: str) -> bool:
    """`planted: NAME`, `core/test_log: NAME` for test_NAME in tests/core/test_log.py, or a file under tests/."""
    place, _, name = catcher.partition(": ")
    if place == "planted":
        return name in PLANTED and (not PLANTED[name] or number in PLANTED[name])
    if name:
        return (TESTS / f"{place}.py").is_file() and f"def test_{name}(" in source(f"{place}.py")
    return (TESTS / place).is_file()


def test_every_known_bug_has_a_row():
    """1 to 82, each once, in order."""
    assert [number for number, _ in ROWS] == list(range(1, 83))


def test_what_a_row_names_exists():
    """And a planted bug is the one of that number."""
    assert [row for row in ROWS if not catches(*row)] == []


@pytest.mark.parametrize(
    "wrong", ["planted: no_such_bug", "planted: no_noop", "core/test_log: no_such", "core/no.txt"]
)
def test_a_row_that_is_wrong_is_seen(wrong):
    assert not catches(1, wrong)


def test_the_files_that_the_page_names_exist():
    """Outside the rows they are named from the root on."""
    named = re.findall(r"`((?:tests|services|raft|common)/[\w./*]+)`", PAGE)

    assert named
    assert [path for path in named if not list(TESTS.parent.glob(path))] == []


@pytest.mark.parametrize("folder", sorted(path.parent.name for path in TESTS.glob("*/__init__.py")))
def test_every_part_is_told(folder):
    assert f"`tests/{folder}/`" in PAGE
