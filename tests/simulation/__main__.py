"""Command line of the simulations. See docs/internals/testing.md."""

import argparse
import os
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.planting import directed_tests
from tests.simulation.core import plan as core_plan
from tests.simulation.core import run as core
from tests.simulation.harness.campaign import Outcome, report_campaign
from tests.simulation.harness.coverage import FAULTS, MEETINGS, OBSERVATIONS, SHARING, SITUATIONS
from tests.simulation.harness.large_commits import LARGE_COMMITS
from tests.simulation.harness.lasting_faults import LASTING_FAULTS, RARE_LASTING_FAULTS
from tests.simulation.harness.lost_majority import LOST_MAJORITIES, RARE_LOST_MAJORITIES
from tests.simulation.harness.payloads import DELIVERIES, PAYLOAD_PATHS, RARE_PAYLOAD_PATHS
from tests.simulation.harness.plan import FAULT_WEIGHTS, MIXED, MODES, OUTSIDE_OF_LEASES, PAYLOADS, SERVICES, Plan
from tests.simulation.harness.run import Skipped, run_seed
from tests.simulation.harness.selftest import FIRST_SEED, SEEDS_MAX, run_selftest
from tests.simulation.harness.shrink import shrink
from tests.simulation.health import run as health
from tests.simulation.health.known_harms import KNOWN_HARMS
from tests.simulation.health.plan import draw_plan
from tests.simulation.planted import CORE, load_bugs
from tests.simulation.space import run as space
from tests.simulation.space.layout import Layout


def parse_arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation")
    add = parser.add_argument
    add("--core", action="store_true", help="simulate only the Raft driver and core, instead of whole nodes")
    add("--transactions", action="store_true", help="run only the multi-key transactions of the cache, with faults")
    add("--mixed", action="store_true", help="mix eviction, expiry, tags, fills and log versions in the cache")
    add("--payloads", action="store_true", help="keep most payloads of the queue on disk, and damage their files")
    add("--space", action="store_true", help="fill small disks while nodes stop and return, and empty them again")
    add("--health", action="store_true", help="compare runs with and without the verdicts of sickness")
    add("--seed", type=int, help="the first seed; with --selftest, the stored seeds are then not used")
    add("--seeds", type=int, help="the number of seeds; with --selftest, the maximum for one bug")
    add("--workers", type=int, default=0, help="the number of processes; default: one for each CPU")
    add("--coverage", action="store_true", help="print how often each fault and situation occurred")
    add("--trace", action="store_true", help="with --core: run one seed and print every event")
    add("--shrink", action="store_true", help="find the fewest faults and clients with which the seed fails")
    add("--without-faults", type=_numbers, default=frozenset(), help="skip these faults, as in 1,4,5")
    add("--without-clients", type=_numbers, default=frozenset(), help="skip these clients")
    add(
        "--selftest",
        action="store_true",
        help="plant each bug and check that a seed or a directed test catches it",
    )
    add("--bug", action="append", choices=load_bugs(), metavar="NAME", help="with --selftest: only this bug")
    add("--group", choices=(*SERVICES, *MODES), help="run whole nodes with only this service, or in this mode")
    arguments = parser.parse_args(words)
    if arguments.seeds is not None and arguments.seeds < 1:
        parser.error("--seeds must be at least 1")
    if arguments.bug and not arguments.selftest:
        parser.error("--bug needs --selftest")
    chosen = [f"--{name}" for name in (*MODES, "space", "health", "core", "selftest") if getattr(arguments, name)]
    if len(chosen) > 1 and chosen != ["--core", "--selftest"]:
        parser.error(f"{chosen[0]} cannot be combined with {chosen[1]}")
    if arguments.group and chosen and not arguments.selftest:
        parser.error(f"--group cannot be combined with {chosen[0]}")
    if arguments.trace and not arguments.core:
        parser.error("--trace needs --core")
    is_partial = arguments.shrink or arguments.without_faults or arguments.without_clients
    if (arguments.core or arguments.space or arguments.health) and is_partial:
        parser.error(f"{chosen[0]} cannot shrink a run or skip its faults and clients")
    return arguments


def _numbers(text: str) -> frozenset[int]:
    return frozenset(map(int, filter(None, text.split(","))))


def main(words: list[str]) -> int:
    arguments = parse_arguments(words)
    if arguments.selftest:
        return _selftest(arguments)
    first = 1 if arguments.seed is None else arguments.seed
    seeds = range(first, first + (arguments.seeds or 200))
    group = next((mode for mode in MODES if getattr(arguments, mode)), arguments.group or "")
    if arguments.trace:
        outcome = core.run_seed(first, trace=print)
        print(outcome.failure or f"seed {first}: clean, {outcome.events} events")
        return 1 if outcome.failure else 0
    if arguments.shrink:
        _print_failure(shrink(first, group=group))
        return 0
    if len(seeds) == 1:
        plans = {"core": core_plan.Plan, "space": Layout.of, "health": draw_plan}
        print(next((plans[name] for name in plans if getattr(arguments, name)), partial(Plan, group=group))(first))
    options = {"workers": arguments.workers, "coverage": arguments.coverage, "on_failure": _print_failure}
    report = partial(report_campaign, seeds=seeds, **options)
    if arguments.core:
        return report(core.run_seed, common=core_plan.FAULTS)
    if arguments.space:
        return report(space.run_seed, common=space.SITUATIONS, seeds_per_process=1)
    if arguments.health:
        return report(health.run_seed, common=health.SITUATIONS, known_harms=KNOWN_HARMS)
    skipped = Skipped(arguments.without_faults, arguments.without_clients)
    common = [f"fault: {kind}" for kind in FAULT_WEIGHTS]
    rare = (*FAULTS, *SITUATIONS, *OBSERVATIONS, *LARGE_COMMITS)
    if group == PAYLOADS:
        common, rare = [*common, *PAYLOAD_PATHS], RARE_PAYLOAD_PATHS
        report = partial(report, majority=DELIVERIES)
    elif group in SERVICES:
        common, rare = [*SHARING] if group == "cache" else [], ()
    elif group:
        faults = [f"fault: {kind}" for kind in FAULT_WEIGHTS if kind not in OUTSIDE_OF_LEASES]
        common, rare = [*faults, *SHARING, *(MEETINGS if group == MIXED else (*OBSERVATIONS, *LARGE_COMMITS))], ()
    else:
        common = [*common, *SHARING, *LASTING_FAULTS, *LOST_MAJORITIES]
        rare = (*rare, *RARE_LASTING_FAULTS, *RARE_LOST_MAJORITIES)
    return report(partial(run_seed, left_out=skipped, group=group), common=common, rare=rare, seeds_per_process=1)


def _selftest(arguments: argparse.Namespace) -> int:
    if arguments.bug:
        bugs = [load_bugs()[name] for name in arguments.bug]
    else:
        bugs = [bug for bug in load_bugs().values() if (bug.group == CORE) == arguments.core]
    if arguments.group:
        # Some bugs are in the core mode's own disk or state machine, which whole nodes do not use.
        bugs = [replace(bug, group=arguments.group) for bug in bugs if not bug.where.startswith("tests.")]
    if not bugs:
        sys.exit("These bugs exist only in the core mode.")
    first = FIRST_SEED if arguments.seed is None else arguments.seed
    seeds = range(first, first + (arguments.seeds or SEEDS_MAX))
    if arguments.seed is not None or arguments.group:
        return run_selftest(bugs, seeds, arguments.workers, uses_stored=False)
    tests = directed_tests()
    directed = {bug.name: tests[bug.name] for bug in bugs if bug.name in tests}
    seeded = [bug for bug in bugs if bug.name not in tests]
    is_missed = bool(directed and _run_directed(directed))
    return int(bool(seeded and run_selftest(seeded, seeds, arguments.workers, uses_stored=True)) or is_missed)


def _run_directed(modules: dict[str, Path]) -> int:
    """Runs the directed tests without a bug, and with each of the named bugs."""
    print(f"{len(modules)} planted bugs have directed tests.", flush=True)
    bugs = [f"--bug={name}" for name in modules]
    command = [sys.executable, "-m", "pytest", "-m", "catches", *bugs, *sorted(set(modules.values()))]
    return subprocess.call(command)


def _print_failure(outcome: Outcome) -> None:
    print(f"seed {outcome.seed} failed in phase {outcome.phase}: {outcome.failure}")
    for line in outcome.story:
        print("  | " + line[:400])
    for line in outcome.detail.splitlines()[-30:]:
        print("  " + line[:300])
    print(f"run it again: python -m tests.simulation --seeds 1 --seed {outcome.seed}{outcome.options}", flush=True)


if __name__ == "__main__":
    if "PYTHONHASHSEED" not in os.environ:
        # The iteration order of string sets depends on the hash seed. Fix the seed to make runs reproducible.
        command = [sys.executable, "-m", "tests.simulation", *sys.argv[1:]]
        os.execve(sys.executable, command, {**os.environ, "PYTHONHASHSEED": "0"})
    sys.exit(main(sys.argv[1:]))
