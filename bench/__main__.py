"""Measures the main figures of the docs. It takes about 60 minutes on two processors, which must have no other work.

    python -m bench [--only dataset] [--seconds 1] [--rounds 5] [--quick]     (`make bench`)

Each finished section replaces its earlier results in build/bench/results.json, so a section can be repeated alone.
`make bench-report` then updates the docs. If `--only` names a scenario, its table is only printed.
"""

import argparse
import os
import time
import traceback
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

from bench.program import run_program
from bench.report.tables import scenario_table
from bench.results import MEASURED, Effort, Section, new_section, read_results, write_results
from bench.scenarios import SCENARIOS, Scenario
from bench.sections import dataset, failover, load, memory, python, redis, scaling

SECTIONS: Mapping[str, Callable[[Section], None]] = {
    "peers": load.measure_peers, "sustained": load.measure_sustained, "scaling": scaling.measure,
    "load": load.measure, "redis": redis.measure, "failover": failover.measure, "memory": memory.measure,
    "dataset": dataset.measure, "library": python.measure_library, "jobs": python.measure_jobs,
    "workers": python.measure_workers,
    "batches": python.measure_batches,
}  # fmt: skip
#: Only checks that everything runs.
QUICK = Effort(
    rounds=1, restarts=1, seconds=0.2, native_seconds=0.5, sustained_seconds=1, jobs=100, items=20_000, data_mib=8
)


def run_sections(sections: Mapping[str, Callable[[Section], None]], effort: Effort, path: Path = MEASURED) -> int:
    """Saves each section that finishes, and continues after one that fails. Returns the exit status."""
    repeat, began = [], time.monotonic()
    for number, (name, measure) in enumerate(sections.items(), 1):
        print(f"Section {number} of {len(sections)}: {name}", flush=True)
        section = new_section(effort)
        try:
            measure(section)
        except Exception:
            # A whole run is long, so one failure must not lose the other sections. It sets the exit status.
            traceback.print_exc()
            repeat.append(name)
            continue
        write_results({**read_results(path), name: section}, path)
        print(f"Saved {name} in {path} after {(time.monotonic() - began) / 60:.1f} minutes.", flush=True)
        if section.problems:
            repeat.append(name)
    for name in repeat:
        print(f"The section {name} is incomplete. To repeat it: make bench ONLY={name}")
    return int(bool(repeat))


def print_scenario(scenario: Scenario, effort: Effort) -> int:
    """Measures one scenario and prints its table. Returns the exit status."""
    print(scenario.question, flush=True)
    section = new_section(effort)
    load.measure(section, scenario.cases)
    print(f"\n{scenario_table(scenario, section.points)}\n")
    return int(bool(section.problems))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=[*SECTIONS, *SCENARIOS], help="run only this section or scenario")
    parser.add_argument("--seconds", type=float, help="duration of a run, except in the section sustained")
    parser.add_argument("--rounds", type=int, help=f"runs of each figure [{Effort().rounds}]")
    parser.add_argument("--restarts", type=int, help=f"runs of each slow figure [{Effort().restarts}]")
    parser.add_argument("--data-mib", type=int, help=f"size of the data set [{Effort().data_mib}]")
    parser.add_argument("--quick", action="store_true", help="use tiny runs, to check that all sections work")
    options = vars(parser.parse_args())
    only, is_quick = options.pop("only"), options.pop("quick")
    given = {name: value for name, value in options.items() if value is not None}
    if any(value <= 0 for value in given.values()):
        parser.error("all numbers must be above 0")
    # An installed node has its bytecode. Without it, every start would include the compilation.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if "seconds" in given:
        given["native_seconds"] = given["seconds"]
    effort = replace(QUICK if is_quick else Effort(), **given)
    if scenario := SCENARIOS.get(only):
        return print_scenario(scenario, effort)
    return run_sections({name: measure for name, measure in SECTIONS.items() if only in (None, name)}, effort)


if __name__ == "__main__":
    run_program(main)
