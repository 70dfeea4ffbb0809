"""Runs the Raft core simulation, and checks that it covers all faults, finds planted bugs and is deterministic."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.campaign import run_campaign
from tests.sim.plan import FAULTS
from tests.sim.planted import compile_bug, failure_of, load_bugs
from tests.sim.run import run_seed
from tests.sim.selftest import hunt

ROOT = Path(__file__).parents[2]
#: `make test` runs the first `SEEDS_SHORT` seeds. `make test-all` also runs the rest.
SEEDS_SHORT, SEEDS = 20, int(os.environ.get("SIM_SEEDS", "300"))
#: Bugs that a few seeds catch. `make sim-selftest` checks all planted bugs.
QUICK_BUGS = (
    "entries_acknowledged_before_fsync",
    "term_leaves_before_it_is_durable",
    "earlier_term_committed_by_counting",
    "vote_for_any_log",
    "compacted_follower_is_sent_nothing",
    "new_leader_starts_time_anew",
    "two_changes_at_once",
    "wiped_node_returns_under_its_old_name",
    "lease_comes_before_the_noop",
)


def test_first_seeds_pass_all_checks() -> None:
    """Checks safety under faults, liveness of a healed majority, and convergence. See tests/sim/run.py."""
    assert [] == run_campaign(run_seed, range(1, 1 + SEEDS_SHORT)).failures


@pytest.mark.long
def test_remaining_seeds_pass_and_cover_every_kind_of_fault() -> None:
    summary = run_campaign(run_seed, range(1 + SEEDS_SHORT, 1 + SEEDS))

    assert [] == [f"--seed {one.seed}: {one.phase}: {one.failure}" for one in summary.failures]
    if SEEDS >= 300:
        assert [] == [name for name in FAULTS if not summary.cover[name]]


@pytest.mark.parametrize("name", QUICK_BUGS)
def test_a_planted_bug_is_caught(name: str) -> None:
    assert hunt(failure_of, name, series=0, seeds_max=40)[1]


def test_every_planted_bug_matches_the_source() -> None:
    for bug in load_bugs().values():
        assert compile_bug(bug)


@pytest.mark.long
def test_run_does_not_depend_on_the_python_hash_seed(tmp_path: Path) -> None:
    traces = []
    for hash_seed in ("1", "4242"):
        words = ["-m", "tests.sim", "--seed", "7", "--events", "1200", "--trace"]
        environ = {**os.environ, "PYTHONHASHSEED": hash_seed}
        subprocess.run([sys.executable, *words, tmp_path / hash_seed], cwd=ROOT, env=environ, check=True)
        traces.append((tmp_path / hash_seed).read_bytes())

    assert len(traces[0]) > 10_000
    assert traces[0] == traces[1]
