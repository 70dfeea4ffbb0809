"""Generates the tables that compare Mufakat with etcd and NATS."""

from collections.abc import Callable, Iterable, Sequence
from statistics import median

from bench.formats import number, table, with_range
from bench.results import Point, Section
from bench.scenarios import FIXED_RATES, OURS, PEER_CASES, SUSTAINED, Case, of_peer

#: A run has kept a fixed rate if it has completed this share of its planned operations.
KEPT_RATE_MIN = 0.95


def with_failures(text: str, runs: Iterable[Point]) -> str:
    """Failed operations must not go unnoticed, so they are added to a figure."""
    failures = sum(run.failures for run in runs)
    return f"{text}, {failures:,} failed" if failures else text


def rates(runs: Sequence[Point]) -> str:
    return with_failures(with_range([run.per_second for run in runs]), runs)


def milliseconds(runs: Iterable[Point], latency: Callable[[Point], float]) -> str:
    return with_range([1000 * latency(run) for run in runs], digits=2)


def ratio(section: Section, case: Case) -> float | None:
    """Returns our median rate divided by the peer's, or None if one of them has no runs."""
    ours, theirs = ([run.per_second for run in section.runs_of(each)] for each in (case, of_peer(case)))
    return median(ours) / median(theirs) if ours and theirs else None


def ratio_table(section: Section, cases: Iterable[Case] = PEER_CASES) -> str:
    def row(case: Case) -> list[str]:
        peer, found = of_peer(case), ratio(section, case)
        return [
            case.work,
            str(case.users),
            peer.system,
            rates(section.runs_of(case)),
            rates(section.runs_of(peer)),
            "-" if found is None else f"{found:.2f}",
        ]

    return table(["operation", "users", "peer", OURS, "the peer", "ratio"], map(row, cases))


def fixed_rate_table(section: Section) -> str:
    def row(case: Case) -> list[str]:
        runs = section.runs_of(case)
        p50, p99 = milliseconds(runs, lambda run: run.p50), milliseconds(runs, lambda run: run.p99)
        p99 = with_failures(p99, runs)
        is_kept = all(run.per_second >= KEPT_RATE_MIN * case.rate for run in runs)
        return [case.work, number(case.rate) + ("" if is_kept else ", not kept"), case.system, p50, p99]

    rows = (row(each) for case in FIXED_RATES for each in (case, of_peer(case)))
    return table(["operation", "per second", "system", "median, ms", "p99, ms"], rows)


def sustained_table(section: Section) -> str:
    def row(case: Case) -> list[str]:
        runs = section.runs_of(case)
        p99, slowest = milliseconds(runs, lambda run: run.p99), milliseconds(runs, lambda run: run.slowest)
        snapshots = with_range([run.snapshots for run in runs]) if case.system == OURS else "not counted"
        return [case.work, case.system, rates(runs), p99, slowest, snapshots]

    effort = section.effort
    heading = f"operation ({effort.restarts} runs of {effort.sustained_seconds:g} s)"
    rows = (row(each) for case in SUSTAINED for each in (case, of_peer(case)))
    return table([heading, "system", "per second", "p99, ms", "slowest, ms", "snapshots"], rows)
