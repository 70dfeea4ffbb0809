"""Compares the performance of this checkout with another commit, using paired measurements.

    python -m bench.compare COMMIT [--only write] [--rounds 9] [--seconds 1]     (`make bench-compare BASE=commit`)
    python -m bench.compare COMMIT --stream                                      uses the loads of `make bench-peers`
    python -m bench.compare HEAD --python python3.15                             compares two Python versions

Both three-node clusters run on this host and receive the same load alternately. The order is reversed every round.
Each ratio is this checkout divided by the other commit. Processor time is the total of all three nodes per
operation, and is less noisy than throughput. A ratio is marked with `*` if a sign test finds it significant. With
unchanged code, about 1 ratio in 25 is marked.

Each load gets new clusters, because the snapshots of an earlier backlog would disturb it. The first user connects to
the leader in both clusters. A fixed port would compare a leader with a follower, which has to forward each write.
"""

import argparse
import statistics
from collections.abc import Sequence
from itertools import product
from math import comb
from pathlib import Path

from bench.checkout import temporary_worktree
from bench.formats import spread
from bench.measure import alternate
from bench.program import run_program
from bench.scenarios import PEER_USERS, STREAM_CASES, Case
from bench.systems.mufakat import GROUPS, Mufakat
from mufakat_server.common.system.runtime import run

#: Relative differences below this value are not reported as regressions.
SMALL = 0.03
#: Significance level of the sign test.
SIGNIFICANCE_LEVEL = 0.05


def is_beyond_noise(ratios: Sequence[float]) -> bool:
    """Returns True if a two-sided sign test finds that the ratios differ significantly from 1."""
    dissenting = min(sum(ratio <= 1 for ratio in ratios), sum(ratio >= 1 for ratio in ratios))
    ways = sum(comb(len(ratios), number) for number in range(dissenting + 1))
    return bool(2 * ways / 2 ** len(ratios) <= SIGNIFICANCE_LEVEL)


def shown(ratios: Sequence[float]) -> str:
    return spread(ratios) + ("*" if is_beyond_noise(ratios) else "")


def is_worse(costs: Sequence[float]) -> bool:
    """Returns True if the cost ratios (lower is better) show a significant regression."""
    return is_beyond_noise(costs) and statistics.median(costs) > 1 + SMALL


def compare(base: Path, cases: Sequence[Case], rounds: int, seconds: float) -> int:
    """Prints the comparison. Returns the exit status, which is 1 if there is a regression."""
    is_any_worse, medians = False, []
    print(f"{'':19} {'users':>5} {'per second':>10}   {'rate':22} {'p50':22} processor time", flush=True)
    for case in cases:
        with Mufakat(base).running(3) as others, Mufakat().running(3) as ours:
            pairs = run(alternate((Mufakat(), ours), (Mufakat(), others), case, rounds, seconds))
        rate = statistics.median(our.per_second for our, _ in pairs)
        rates = [our.per_second / other.per_second for our, other in pairs]
        times = [our.p50 / other.p50 for our, other in pairs]
        costs = [our.processor_us / other.processor_us for our, other in pairs]
        is_any_worse |= is_worse(costs) or is_worse([1 / each for each in rates])
        medians.append(statistics.median(rates))
        load = f"{case.work:19} {case.users:5}"
        print(f"{load} {rate:10,.0f}   {shown(rates):22} {shown(times):22} {shown(costs)}", flush=True)
    print("* statistically significant")
    print(f"The mean of the rates is {statistics.mean(medians):.2f}, and the lowest is {min(medians):.2f}.")
    return int(is_any_worse)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.compare", description=__doc__.splitlines()[0])
    parser.add_argument("commit", help="a git revision, such as HEAD~1")
    parser.add_argument("--only", choices=list(GROUPS), help="measure only this operation")
    parser.add_argument("--users", type=int, nargs="+", default=PEER_USERS, help="numbers of users of the HTTP loads")
    parser.add_argument("--stream", action="store_true", help="use the stream instead of HTTP; needs Go")
    parser.add_argument("--python", default="", help="Python interpreter for the nodes of the other commit")
    parser.add_argument("--rounds", type=int, default=9, help="the sign test needs at least 6 rounds")
    parser.add_argument("--seconds", type=float, default=1.0)
    options = parser.parse_args()
    by_http = [Case(work=work, users=users) for work, users in product(Mufakat.works, options.users)]
    cases = [case for case in (STREAM_CASES if options.stream else by_http) if options.only in (None, case.work)]
    if not cases:
        parser.error(f"{options.only} is measured only {'without' if options.stream else 'with'} --stream")
    with temporary_worktree(options.commit, options.python) as base:
        return compare(base, cases, options.rounds, options.seconds)


if __name__ == "__main__":
    run_program(main)
