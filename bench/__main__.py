"""Runs all benchmark scenarios in under ten minutes, prints their tables and writes a result file for the report.

    python -m bench [--only "value size"] [--seconds 2]     (`make bench`)

The nodes and the load generator run on the same host. Results from different hosts are not comparable.
"""

import argparse
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from itertools import groupby

from bench.fill import fill
from bench.measure import measure
from bench.program import run_program
from bench.report import scenario_table
from bench.results import Point, recording
from bench.scenarios import SCENARIOS, Scenario
from bench.systems.baseline import Floor
from bench.systems.mufakat import Mufakat
from mufakat_server.common.system.runtime import run


async def bench(scenarios: Sequence[Scenario], seconds: float) -> int:
    with recording("results", seconds) as points:
        for scenario in scenarios:
            print(f"{scenario.question} ({scenario.name})\n", flush=True)
            points += [point async for point in _points(scenario, seconds)]
            print(scenario_table(scenario, points), end="\n\n", flush=True)
    return 0


async def _points(scenario: Scenario, seconds: float) -> AsyncIterator[Point]:
    # Cases share a cluster, except that preloaded data must not slow other workloads.
    for (nodes, _), cases in groupby(scenario.cases(), lambda case: (case.nodes, case.state and case.work)):
        held = 0
        with Mufakat().running(nodes) as ours, Floor().running(nodes) as floors:
            for case in cases:
                if case.state:
                    held = await fill(ours, case, held)
                    case = replace(case, state=held)
                system, addresses = (Floor(), floors) if case.system == Floor.name else (Mufakat(), ours)
                yield await measure(system, addresses, case, seconds)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=[scenario.name for scenario in SCENARIOS], help="run only this scenario")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of a measurement [%(default)s]")
    options = parser.parse_args()
    return run(bench([scenario for scenario in SCENARIOS if options.only in (None, scenario.name)], options.seconds))


if __name__ == "__main__":
    run_program(main)
