"""Runs all benchmark scenarios in under ten minutes, prints a table and writes a result file for the report.

    python -m bench [--only "value size"] [--seconds 2]     (`make bench`)

The nodes and the load generator run on the same host. Results from different hosts are not comparable.
"""

import argparse
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import replace
from itertools import groupby

from bench.fill import fill
from bench.measure import measure
from bench.program import run_program
from bench.results import FOLDER, Point, begin_run
from bench.scenarios import SCENARIOS, Case, Scenario
from bench.steal_time import StolenTime
from bench.systems.baseline import Floor
from bench.systems.mufakat import GROUPS, Mufakat, leader_first
from bench.users import Address, Refused
from mufakat_server.common.runtime import run

SECONDS = 2.0
_NUMBERS = ("per second", "p50 ms", "p99 ms", "processor us", "failed")


async def bench(scenarios: Sequence[Scenario], seconds: float) -> int:
    """Runs the scenarios. Returns the exit status, which is 1 if a system failed to run a case."""
    results = begin_run(seconds=seconds)
    stolen = StolenTime()
    try:
        for scenario in scenarios:
            print(f"\n{scenario.question} ({scenario.name})\n{_line((*scenario.fields, *_NUMBERS))}", flush=True)
            for nodes, cases in groupby(scenario.cases(), _cluster_of):
                with Mufakat().running(nodes[0]) as addresses:
                    async for case, point in _points(cases, addresses, seconds):
                        results.points.append(point)
                        print(_row(scenario, case, point), flush=True)
    except Refused as refusal:
        print(refusal)
        return 1
    finally:
        file = FOLDER / f"{results.date.replace(':', '')}.json"
        results.write(file)
        print(f"\n{stolen.sentence()}\nThe results are in {file}.")
    return 0


def _cluster_of(case: Case) -> tuple[int, str]:
    """Returns a key that is equal for cases that can share a cluster. Preloaded data must not slow other workloads.
    """
    return case.nodes, case.work if case.state else ""


async def _points(
    cases: Iterable[Case], addresses: Sequence[Address], seconds: float
) -> AsyncIterator[tuple[Case, Point]]:
    held, highest = 0, 0.0
    with Floor().running(2) as floors:
        for case in cases:
            if case.system != Mufakat.name:
                yield case, await measure(Floor(), floors, case, seconds=seconds)
                continue
            # The leader may have changed since the last case.
            addresses = leader_first(addresses, GROUPS[case.work])
            if case.state:
                held = await fill(addresses, case.work, case.value_bytes, held=held, wanted=case.state)
                case = replace(case, state=held)
            rate = highest * case.load if case.load < 1 else None
            point = await measure(Mufakat(), addresses, case, seconds=seconds, rate=rate)
            if case.load == 1:
                highest = point.per_second
            yield case, point


def _row(scenario: Scenario, case: Case, point: Point) -> str:
    values = [f"{value:,}" if isinstance(value := getattr(case, field), int) else value for field in scenario.fields]
    numbers = (
        f"{point.per_second:,.0f}", f"{point.p50 * 1000:.2f}", f"{point.p99 * 1000:.2f}", f"{point.processor_us:,.0f}"
    )  # fmt: skip
    return f"{_line((*values, *numbers, point.failures or ''))}  {point.failure}".rstrip()


def _line(cells: Iterable[object]) -> str:
    return "".join(f"{cell!s:>14}" for cell in cells)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=[scenario.name for scenario in SCENARIOS], help="run only this scenario")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="duration of a measurement [%(default)s]")
    options = parser.parse_args()
    chosen = [scenario for scenario in SCENARIOS if options.only in (None, scenario.name)]
    return run(bench(chosen, options.seconds))


if __name__ == "__main__":
    run_program(main)
