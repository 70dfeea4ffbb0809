"""Runs the whole-node simulation, and checks that it is deterministic and finds planted bugs."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.planted import planted
from tests.sim.selftest import hunt
from tests.simulation.plan import FAULT_WEIGHTS
from tests.simulation.planted import check_planted, failure_of, load_planted
from tests.simulation.shrink import kind_of, shrink

ROOT = Path(__file__).parents[2]
#: `make test` runs the first `SEEDS_SHORT` seeds. `make test-all` also runs the rest.
SEEDS_SHORT, SEEDS = 20, int(os.environ.get("SIM_SHELL_SEEDS", "200"))
#: Bugs that a few seeds catch. `make sim-shell-selftest` checks all planted bugs.
QUICK_BUGS = (
    "link_ends_at_an_odd_error",
    pytest.param("lock_ends_early", marks=pytest.mark.long),
    pytest.param("write_waits_for_nobody", marks=pytest.mark.long),
    pytest.param("told_before_it_is_synced", marks=pytest.mark.long),
    pytest.param("delivery_to_nobody_counts", marks=pytest.mark.long),
)
QUICK_SEEDS_MAX = 120


def run_main(*arguments: str) -> str:
    command = [sys.executable, "-m", "tests.simulation", *arguments]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def test_first_seeds_pass_all_checks() -> None:
    assert f"{SEEDS_SHORT} seeds from 1: 0 failed" in run_main("--seeds", str(SEEDS_SHORT))


@pytest.mark.long
@pytest.mark.parametrize("half", [0, 1])
def test_remaining_seeds_pass_and_cover_every_kind_of_fault(half: int) -> None:
    """The seeds are split into two tests to limit the duration. The first half alone must cover all faults."""
    count = (SEEDS - SEEDS_SHORT) // 2
    first = 1 + SEEDS_SHORT + half * count
    told = run_main("--seeds", str(count), "--seed", str(first), "--coverage")
    assert f"{count} seeds from {first}: 0 failed" in told
    counted = {name: int(times) for times, name in re.findall(r"^ +(\d+)  (fault: .+)$", told, re.MULTILINE)}
    if SEEDS >= 200 and not half:
        assert [kind for kind in FAULT_WEIGHTS if not counted[f"fault: {kind}"]] == []


@pytest.mark.long
def test_seed_is_deterministic() -> None:
    told = {run_main("--seeds", "1", "--seed", "5").splitlines()[-1] for _ in range(2)}
    assert len(told) == 1


@pytest.mark.parametrize("name", QUICK_BUGS)
def test_a_planted_bug_is_caught(name: str) -> None:
    assert hunt(failure_of, name, series=0, seeds_max=QUICK_SEEDS_MAX)[1]


@pytest.mark.long
def test_a_failing_seed_shrinks() -> None:
    name = "link_ends_at_an_odd_error"
    (bug,) = load_planted()[name].bugs
    seed, failure = next((seed, failure) for seed in range(1, 40) if (failure := failure_of(name, seed, True)))
    with planted(bug):
        least = shrink(seed, tell=lambda text: None)
    assert kind_of(least) == failure
    assert len(least.left_out.faults) + len(least.left_out.clients) > 0


def test_every_planted_bug_matches_the_source() -> None:
    check_planted()
