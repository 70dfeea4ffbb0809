"""Command line of the whole-node simulation. See docs/testing.md."""

from __future__ import annotations

import argparse
import os
import sys

from tests.sim.campaign import new_parser, print_coverage, report_campaign
from tests.sim.selftest import SEEDS_MAX, run_selftest
from tests.simulation.coverage import FAULTS, SITUATIONS
from tests.simulation.forked import forked
from tests.simulation.plan import draw_plan
from tests.simulation.planted import check_planted, failure_of, load_planted
from tests.simulation.run import Outcome, Skipped, run_seed
from tests.simulation.shrink import shrink


def main() -> int:
    parser = new_parser("python -m tests.simulation", seeds=200)
    parser.add_argument("--shrink", action="store_true", help="find a smaller run in which this seed fails")
    parser.add_argument("--without-faults", type=_numbers, default=frozenset(), help="numbers, by comma")
    parser.add_argument("--without-clients", type=_numbers, default=frozenset(), help="numbers, by comma")
    parser.add_argument("--hunt", type=int, default=SEEDS_MAX, help="with --selftest: seeds of one hunt at most")
    arguments = parser.parse_args()
    if arguments.shrink:
        _print_failure(shrink(arguments.seed))
        return 0
    if arguments.selftest:
        check_planted()
        bugs = load_planted()
        does = {name: bugs[name].does for name in arguments.bug or bugs}
        return run_selftest(
            failure_of, does, series=arguments.series, seeds_max=arguments.hunt, workers=arguments.workers
        )
    if arguments.seeds == 1:
        return _one(arguments)
    return report_campaign(
        run_seed, arguments, (*FAULTS, *SITUATIONS), seeds_per_process=1, on_failure=_print_failure
    )


def _numbers(text: str) -> frozenset[int]:
    return frozenset(map(int, filter(None, text.split(","))))


def _one(arguments: argparse.Namespace) -> int:
    left_out = Skipped(arguments.without_faults, arguments.without_clients)
    outcome = forked(lambda: run_seed(arguments.seed, left_out))
    print(draw_plan(arguments.seed))
    if outcome.failure:
        _print_failure(outcome)
    if arguments.coverage:
        print_coverage(outcome.cover, FAULTS)
    print(
        f"seed {outcome.seed}: {'failed' if outcome.failure else 'clean'}; {outcome.events} events in "
        f"{outcome.seconds:.1f} s of the world, digest {outcome.digest:08x}"
    )
    return 1 if outcome.failure else 0


def _print_failure(outcome: Outcome) -> None:
    print(f"seed {outcome.seed} failed in phase {outcome.phase}: {outcome.failure}")
    for line in outcome.story:
        print("  | " + line)
    for line in outcome.detail.splitlines()[-30:]:
        print("  " + line[:300])
    command = f"python -m tests.simulation --seeds 1 --seed {outcome.seed}"
    for name, numbers in (("faults", outcome.left_out.faults), ("clients", outcome.left_out.clients)):
        if numbers:
            command += f" --without-{name} " + ",".join(map(str, sorted(numbers)))
    print("run it again: " + command, flush=True)


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":
        # The iteration order of string sets depends on the hash seed. Fix the seed to make runs reproducible.
        command = [sys.executable, "-m", "tests.simulation", *sys.argv[1:]]
        os.execve(sys.executable, command, {**os.environ, "PYTHONHASHSEED": "0"})
    sys.exit(main())
