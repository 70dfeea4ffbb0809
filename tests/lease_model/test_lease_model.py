"""Tests the runner of the Spin model without Spin, and that the model, the runner and the page agree."""

import re
from pathlib import Path

import pytest

from . import __main__ as runner
from . import spin
from .searches import BOUNDS, GOALS, NEEDED_RULES, OTHER_RULES, SEARCHES
from .spin import Outcome, Result, SearchFailed

ROOT = Path(__file__).parents[2]
MODEL = spin.MODEL.read_text("utf-8")
PAGE = spin.MODEL.with_name("README.md").read_text("utf-8")

COMPLETE = """
(Spin Version 6.5.2 -- 6 December 2019)

Full statespace search for:
\tassertion violations\t+

State-vector 124 byte, depth reached 82, errors: 0
    12499 states, stored
    66188 states, matched
"""


def section(title: str) -> str:
    return PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def rows(title: str) -> list[list[str]]:
    """Returns the cells of a section's table, without its header."""
    lines = [line for line in section(title).splitlines() if line.startswith("| `")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def quoted(text: str) -> list[str]:
    return re.findall(r"`([^`]+)`", text)


def declared(kind: str) -> set[str]:
    """Returns the names that follow a comment in the model's `mtype`."""
    return set(re.findall(r"\w+", MODEL.partition(f"/* {kind} */")[2].partition("/*")[0]))


def stopped_by(violation: str) -> str:
    return (
        f"pan:1: {violation} (at depth 7)\nWarning: Search not completed{COMPLETE.replace('errors: 0', 'errors: 1')}"
    )


def test_every_rule_has_a_switch_a_search_and_a_result_on_the_page() -> None:
    results = {**dict.fromkeys(NEEDED_RULES, "yes"), **dict.fromkeys(OTHER_RULES, "no")}

    assert declared("Rules") == set(re.findall(r"(?<!#define )\bON\((\w+)\)", MODEL)) == set(results)
    assert {rule.strip("`"): result for rule, _, result in rows("Rules")} == results


def test_every_goal_has_a_condition_a_search_and_a_mention_on_the_page() -> None:
    assert declared("Goals") == set(re.findall(r"(?<!#define )\bREACH\((\w+),", MODEL)) == set(GOALS)
    assert set(quoted(section("Goals"))) == set(GOALS)


def test_every_search_has_its_own_name_and_defines_the_bounds_of_the_model() -> None:
    bounds = set(re.findall(r"^ \* {5}([A-Z]+) ", MODEL, re.MULTILINE))

    assert len(SEARCHES) == len(BOUNDS) + len(NEEDED_RULES) + len(OTHER_RULES) + len(GOALS)
    assert all(set(search.macros) == {*bounds, "WITHOUT", "GOAL"} for search in SEARCHES.values())
    assert [row[0].strip("`") for row in rows("Searches")] == list(BOUNDS)


def test_the_steps_and_functions_on_the_page_exist() -> None:
    assert rows("Steps")
    for steps, functions in rows("Steps"):
        for step in quoted(steps):
            assert f"inline {step}(" in MODEL
        for path, function in (each.split(":") for each in quoted(functions)):
            folder = ROOT if path.startswith("raft/") else ROOT / "services" / "cache"
            assert f"def {function}(" in (folder / path).read_text("utf-8"), path


@pytest.mark.parametrize(
    ("output", "outcome"),
    [
        (COMPLETE, Outcome.COMPLETE),
        (stopped_by("assertion violated is_fresh"), Outcome.STALE),
        (stopped_by("assertion violated is_goal_open"), Outcome.REACHED),
    ],
    ids=["complete", "stale", "reached"],
)
def test_a_conclusive_search_has_a_result(output: str, outcome: Outcome) -> None:
    assert spin.parse(output) == Result(outcome, 12499)


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (f"error: max search depth too small{COMPLETE}", "depth limit"),
        (f"pan: reached -DMEMLIM bound{COMPLETE}", "memory limit"),
        (f"pan: out of memory{COMPLETE}", "out of memory"),
        (f"Interrupted\nWarning: Search not completed{COMPLETE}", "stopped early"),
        (COMPLETE.replace("Full statespace", "Bit statespace"), "lossy"),
        (COMPLETE.replace("Full statespace", "Hash-Compact 4"), "lossy"),
        (stopped_by("assertion violated - invalid array index"), "has an error"),
        ("", "no number of states"),
    ],
    ids=["depth", "memory_limit", "memory", "interrupted", "bitstate", "hash_compact", "bad_index", "empty"],
)
def test_an_inconclusive_search_fails(output: str, reason: str) -> None:
    with pytest.raises(SearchFailed, match=reason):
        spin.parse(output)


def test_a_trail_lists_the_members_of_a_set() -> None:
    assert spin.spell_out_sets("the clocks of the node set 5 tick") == "the clocks of nodes {0, 2} tick"


@pytest.mark.parametrize(
    ("name", "outcome", "status", "printed"),
    [
        ("two_keys", Outcome.COMPLETE, 0, "1,234 states in total"),
        ("two_keys", Outcome.STALE, 1, "the trail"),
        ("margin", Outcome.STALE, 0, "as expected"),
        ("margin", Outcome.COMPLETE, 1, "FAILED: margin"),
        ("local_hit", Outcome.COMPLETE, 1, "FAILED: local_hit"),
    ],
)
def test_only_the_expected_outcome_passes(
    name: str,
    outcome: Outcome,
    status: int,
    printed: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(spin, "missing_tools", list)
    monkeypatch.setattr(spin, "search", lambda *_: Result(outcome, 1234))
    monkeypatch.setattr(spin, "trail", lambda _: ["the trail"])

    assert runner.main([name]) == status
    assert printed in capsys.readouterr().out


@pytest.mark.parametrize(("names", "advice"), [([], "apt-get install spin gcc"), (["magrin"], "no search `magrin`")])
def test_a_missing_program_or_a_mistyped_name_runs_nothing(
    names: list[str], advice: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", "")

    with pytest.raises(SystemExit, match="2"):
        runner.main(names)

    assert advice in capsys.readouterr().err
