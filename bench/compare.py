"""This checkout beside another commit: what a change costs, as ratios of pairs.

    python -m bench.compare COMMIT [--only write] [--rounds 9] [--seconds 1]     (`make bench-compare BASE=commit`)
    python -m bench.compare HEAD --python /usr/bin/python3.11                    this Python beside another one

Three nodes of each run at the same time on this machine and take turns under the same load, the other one first in
every second round. A ratio is this checkout / the commit. Processor time is what all three nodes use for a piece of
work; it has less noise than the rate. A ratio is marked where a sign test finds it beyond the noise, as it would one
in 25 times if nothing had changed.
"""

import argparse
import statistics
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import product
from math import comb

from bench.checkout import commit_beside
from bench.host import StolenTime
from bench.measure import measure
from bench.program import run_program
from bench.results import Point
from bench.scenarios import Case
from bench.systems.mufakat import GROUPS, Mufakat, led_by_the_first
from bench.users import Address, Refused
from mufakat_server.common.runtime import run

USERS = (1, 64)
#: What nobody would look into.
SMALL = 0.03
#: The chance of a mark where there is no difference.
CHANCE_MAX = 0.05


def is_beyond_noise(ratios: Sequence[float]) -> bool:
    """Whether so many pairs say the same that chance would rarely do it (a sign test)."""
    dissenting = min(sum(ratio <= 1 for ratio in ratios), sum(ratio >= 1 for ratio in ratios))
    ways = sum(comb(len(ratios), number) for number in range(dissenting + 1))
    return bool(2 * ways / 2 ** len(ratios) <= CHANCE_MAX)


def shown(ratios: Sequence[float]) -> str:
    mark = "*" if is_beyond_noise(ratios) else " "
    return f"{statistics.median(ratios):.2f}{mark} ({min(ratios):.2f} to {max(ratios):.2f})"


def is_worse(costs: Sequence[float]) -> bool:
    """Of ratios of which less is better."""
    return is_beyond_noise(costs) and statistics.median(costs) > 1 + SMALL


async def take_turns(
    ours: Sequence[Address], others: Sequence[Address], case: Case, rounds: int, seconds: float
) -> list[tuple[Point, Point]]:
    pairs = []
    for number in range(rounds):
        points = {}
        for nodes in (ours, others) if number % 2 else (others, ours):
            led = led_by_the_first(nodes, GROUPS[case.work])
            points[nodes] = await measure(Mufakat(), led, case, seconds=seconds, turn=number + 1)
        pairs.append((points[ours], points[others]))
    return pairs


async def compare(
    ours: Sequence[Address], others: Sequence[Address], works: Sequence[str], rounds: int, seconds: float
) -> int:
    """Exit status: 1 if something has become worse."""
    stolen = StolenTime()
    is_any_worse = False
    print(f"{'':12} {'users':>5} {'per second':>10}   {'rate':22} {'p50':22} processor time", flush=True)
    for work, users in product(works, USERS):
        case = Case(scenario="compare", work=work, users=users)
        pairs = await take_turns(ours, others, case, rounds, seconds)
        rate = statistics.median(our.per_second for our, _ in pairs)
        rates = [our.per_second / other.per_second for our, other in pairs]
        times = [our.p50 / other.p50 for our, other in pairs]
        costs = [our.processor_us / other.processor_us for our, other in pairs]
        is_any_worse |= is_worse(costs) or is_worse([1 / each for each in rates])
        print(f"{work:12} {users:5} {rate:10,.0f}   {shown(rates):22} {shown(times):22} {shown(costs)}", flush=True)
        for failure in {point.failure for pair in pairs for point in pair if point.failures}:
            print(f"  not all was done: {failure}")
    print(f"* beyond the noise\n{stolen.sentence()}")
    return int(is_any_worse)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.compare", description=__doc__.splitlines()[0])
    parser.add_argument("commit", help="as git names it, such as HEAD~1")
    parser.add_argument("--only", choices=list(GROUPS), help="one piece of work")
    parser.add_argument("--python", default="", help="on which the nodes of the commit run")
    parser.add_argument("--rounds", type=int, default=9, help="fewer than 6 mark nothing")
    parser.add_argument("--seconds", type=float, default=1.0)
    options = parser.parse_args()
    works = [options.only] if options.only else list(GROUPS)
    try:
        with ExitStack() as stack:
            base = stack.enter_context(commit_beside(options.commit, options.python))
            others = stack.enter_context(Mufakat(base).running(3))
            ours = stack.enter_context(Mufakat().running(3))
            return run(compare(ours, others, works, options.rounds, options.seconds))
    except (subprocess.CalledProcessError, Refused) as error:
        print(error)
        return 1


if __name__ == "__main__":
    run_program(main)
