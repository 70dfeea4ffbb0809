"""Command line of the Raft core simulation. See docs/testing.md."""

from __future__ import annotations

import sys
from functools import partial

from tests.sim.campaign import Outcome, new_parser, report_campaign
from tests.sim.plan import FAULTS, draw_plan
from tests.sim.planted import compile_bug, failure_of, load_bugs
from tests.sim.run import EVENTS, run_seed
from tests.sim.selftest import run_selftest


def main() -> int:
    parser = new_parser("python -m tests.sim", seeds=300)
    parser.add_argument("--events", type=int, default=EVENTS, help="events with faults, per seed")
    parser.add_argument("--trace", help="run one seed and write what happened to this file")
    arguments = parser.parse_args()
    if arguments.selftest:
        bugs = load_bugs()
        chosen = {name: bugs[name] for name in arguments.bug or bugs}
        for bug in chosen.values():
            compile_bug(bug)
        known = {name: ", ".join(f"#{number}" for number in bug.known) for name, bug in chosen.items()}
        return run_selftest(failure_of, known, series=arguments.series, workers=arguments.workers)
    if arguments.trace:
        return _trace(arguments.seed, arguments.events, arguments.trace)
    return report_campaign(
        partial(run_seed, events=arguments.events),
        arguments,
        FAULTS,
        on_failure=partial(_print_failure, arguments.events),
    )


def _print_failure(events: int, outcome: Outcome) -> None:
    print(f"seed {outcome.seed} failed in phase {outcome.phase} at event {outcome.events}: {outcome.failure}")
    print(f"  {draw_plan(outcome.seed, events)}")
    for line in outcome.detail.splitlines()[-40:]:
        print("  | " + line[:400])
    print(f"run it again: python -m tests.sim --seeds 1 --seed {outcome.seed} --events {events}", flush=True)


def _trace(seed: int, events: int, path: str) -> int:
    with open(path, "w", encoding="utf-8") as file:
        outcome = run_seed(seed, events=events, trace=lambda line: file.write(line + "\n"))
        file.write(f"{outcome.phase} {outcome.events} {outcome.failure}\n")
    print(outcome.failure or f"seed {outcome.seed}: clean, {outcome.events} events")
    return 1 if outcome.failure else 0


if __name__ == "__main__":
    sys.exit(main())
