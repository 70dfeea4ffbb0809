"""Runs both simulations, and checks that they are deterministic, cover all faults and find planted bugs."""

import os
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.planting import directed_tests
from tests.simulation.__main__ import parse_arguments
from tests.simulation.core.plan import Plan as CorePlan
from tests.simulation.harness import selftest
from tests.simulation.harness.busy_host import Load
from tests.simulation.harness.lasting_faults import FAULT_COUNT
from tests.simulation.harness.plan import Plan
from tests.simulation.harness.selftest import FIRST_SEED, failure_of, hunt, run_selftest, stored_seeds
from tests.simulation.harness.shrink import kind_of, shrink
from tests.simulation.planted import CORE, load_bugs, planted

long, nightly = pytest.mark.long, pytest.mark.nightly

AS_USUAL = ("-m", "tests.simulation")
#: Runs the simulator with real clocks that run 300 times as fast, as if the host were very slow.
ON_A_SLOW_HOST = """
import runpy, time
for name in ("monotonic", "perf_counter", "thread_time"):
    setattr(time, name, lambda real=getattr(time, name): real() * 300)
runpy.run_module("tests.simulation", run_name="__main__")
"""
#: Runs several command lines, because the imports take as long as a seed. The seeds run in forked processes.
IN_TURN = """
import gc, sys
gc.disable()
from tests.simulation.__main__ import main
gc.freeze()
gc.enable()
sys.exit(max(main(line.split()) for line in " ".join(sys.argv[1:]).split(";")))
"""


def simulate(arguments: str, hash_seed: str = "0", program: tuple[str, str] = AS_USUAL) -> str:
    ended = subprocess.run(
        [sys.executable, *program, *arguments.split()],
        cwd=Path(__file__).parents[3],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def check_seeds(*lines: str) -> str:
    """`make test-nightly` runs further seeds without pytest, whose time limit they could exceed."""
    output = simulate(";".join(lines), program=("-c", IN_TURN))
    assert output.count(" 0 failed") == len(lines)
    return output


def test_seeds_of_the_core_and_the_services_pass_all_checks():
    """Seed 145 has all services and all kinds of clients, with a short phase of faults."""
    check_seeds("--core --seeds 5", "--seeds 1 --seed 145", "--transactions --seeds 1", "--mixed --seeds 1")


@long
def test_seeds_with_small_disks_and_sick_nodes_pass_all_checks():
    check_seeds("--space --seeds 1", "--health --seeds 2")


@long
def test_further_seeds_and_one_with_the_faults_of_real_networks_pass_all_checks():
    """Seed 7 also loses a majority of its disks."""
    output = check_seeds("--core --seed 6 --seeds 15", "--payloads --seeds 1", "--seeds 1 --seed 7 --coverage")

    assert sum(map(int, re.findall(r"(\d+)  lasting: \w+ with ", output))) == FAULT_COUNT
    assert re.search(r"[1-9]  lost majority: survivors", output)


@long
@pytest.mark.parametrize("kind", ["pauses of the leader", "slow nodes"])
@pytest.mark.parametrize("group", [CORE, pytest.param("lock", marks=nightly)])
def test_a_growing_load_causes_an_election_only_if_timeouts_do_not_adapt(group, kind):
    """The seeds are selected by their plans. Delays are random, so fixed timeouts survive some of these seeds."""
    plans = map(CorePlan if group == CORE else Plan, range(1, 5_000))
    load = Load(kind, grows=True, is_alone=True)
    seeds = (plan.seed for plan in plans if plan.node_count == 3 and plan.load == load)
    bug = replace(load_bugs()["timeouts_do_not_adapt"], group=group)

    seed, failure = next((seed, found) for seed in seeds if (found := failure_of(bug, seed, is_planted=True)))

    assert failure_of(bug, seed, is_planted=False) == ""
    assert failure.startswith("NoElectionOnBusyHost")


@nightly
def test_whole_node_seed_is_deterministic():
    """Seed 30 has Lua scripts and idle HTTP connections, which both depended on real clocks."""
    runs = [simulate(f"--seeds 1 --seed {seed}") for seed in (30, 6)]
    runs.append(simulate("--seeds 1 --seed 30", program=("-c", ON_A_SLOW_HOST)))

    first, other, again = (re.findall(r"digest \w+", each) for each in runs)
    assert first == again != other


@nightly
def test_seed_with_the_library_is_deterministic():
    """The library has clocks and random ids of its own."""
    plans = map(Plan, range(1, 100))
    seed = next(plan.seed for plan in plans if plan.has_real_network and len(plan.groups) == 3)

    runs = [simulate(f"--seeds 1 --seed {seed}", program=each) for each in (AS_USUAL, ("-c", ON_A_SLOW_HOST))]

    first, again = (re.search(r"digest \w+", each)[0] for each in runs)
    assert first == again


@long
def test_core_seed_does_not_depend_on_the_python_hash_seed():
    first, again = (simulate("--core --trace --seed 7", hash_seed) for hash_seed in ("1", "4242"))
    assert len(first) > 10_000
    assert first == again


@pytest.mark.parametrize(
    "arguments",
    [
        "--bug no_noop", "--trace", "--core --shrink", "--seeds 0", "--transactions --core", "--mixed --core",
        "--payloads --mixed", "--group cache --core", "--space --shrink",
    ],
)  # fmt: skip
def test_options_that_would_be_ignored_are_rejected(arguments, capsys):
    """Otherwise the run would report success for something that it did not check."""
    with pytest.raises(SystemExit, match="2"):
        parse_arguments(arguments.split())
    assert arguments.split()[0] in capsys.readouterr().err.splitlines()[-1]


def test_every_planted_bug_matches_the_source_and_has_a_seed_or_a_directed_test():
    """`python -m tests.simulation --selftest --bug NAME` stores the seed of a new bug."""
    assert sorted([*stored_seeds(), *directed_tests()]) == sorted(load_bugs())
    for bug in load_bugs().values():
        with planted(bug):
            pass


@long
@pytest.mark.parametrize(
    "name",
    [
        "entries_acknowledged_before_fsync",
        "vote_for_any_log",
        "compacted_follower_is_sent_nothing",
        "new_leader_starts_time_anew",
        "two_changes_at_once",
        "lease_comes_before_the_noop",
        "told_before_it_is_synced",
    ],
)
def test_a_planted_bug_is_caught(name):
    """A search for these bugs needs few seeds. `make test-nightly` plants all bugs."""
    assert hunt(load_bugs()[name], [stored_seeds()[name], *range(FIRST_SEED, FIRST_SEED + 120)]).failure


@long
def test_the_selftest_searches_only_if_the_stored_seed_misses_its_bug(tmp_path, monkeypatch, capsys):
    bug = load_bugs()["vote_for_any_log"]
    monkeypatch.setattr(selftest, "STORED_SEEDS", tmp_path / "seeds.json")
    monkeypatch.setattr(selftest, "failure_of", lambda _, seed, is_planted: "caught" * (is_planted and seed == 5))
    selftest.STORED_SEEDS.write_text('{"vote_for_any_log": 9, "other": 1}')

    codes = [run_selftest([bug], range(1, end), 1, uses_stored=True) for end in (4, 8, 8)]

    assert codes == [1, 0, 0]
    assert re.findall(r"log \| (\d*) \| (\d+)", capsys.readouterr().out) == [("", "4"), ("5", "6"), ("5", "1")]
    assert stored_seeds() == {bug.name: 5, "other": 1}


@nightly
def test_a_failing_seed_shrinks():
    bug = load_bugs()["link_ends_at_an_odd_error"]
    seed, _, failure = hunt(bug, range(1, 40))
    with planted(bug):
        least = shrink(seed, tell=lambda text: None, group=bug.group)

    assert kind_of(least) == failure
    assert "--without-" in least.options
