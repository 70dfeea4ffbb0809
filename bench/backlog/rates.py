"""Compares the rate of the queue cycle on two clusters. `measure` compares this checkout with an earlier commit."""

from collections.abc import Sequence
from statistics import fmean

from bench.backlog.figures import Figures, say
from bench.checkout import temporary_worktree
from bench.formats import rate
from bench.measure import alternate
from bench.scenarios import PEER_USERS, Case
from bench.systems import QUEUE_CYCLE
from bench.systems.mufakat import Mufakat
from bench.users import Address
from mufakat_server.common.system.runtime import run

BASE = "8ce8e026"
RATIO_MIN = 0.95
_ROUND_SECONDS = 2.0


def measure(figures: Figures, mib: int | None) -> None:
    with temporary_worktree(BASE) as base, Mufakat(base).running(3) as theirs, Mufakat().running(3) as ours:
        for users in PEER_USERS:
            case = Case(work=QUEUE_CYCLE, users=users)
            compare(figures, f"ratio to {BASE}", (ours, theirs), case, rounds=10, wanted=RATIO_MIN)


def compare(
    figures: Figures, what: str, clusters: Sequence[Sequence[Address]], case: Case, *, rounds: int, wanted: float
) -> None:
    """Adds the rate of the first cluster divided by the rate of the second."""
    load = f"queue cycle, {case.value_bytes:,} bytes, {case.users} at once"
    say(f"Alternating two clusters for {rounds} rounds of {_ROUND_SECONDS:.0f} s: {load}.")
    pairs = run(alternate((Mufakat(), clusters[0]), (Mufakat(), clusters[1]), case, rounds, _ROUND_SECONDS))
    # A median would hide the few rounds that contain a snapshot.
    ours, theirs = (fmean(point.per_second for point in side) for side in zip(*pairs, strict=True))
    ratios = [our.per_second / their.per_second for our, their in pairs]
    shown = f"{ours / theirs:.3f} ({rate(ours)} to {rate(theirs)}; rounds {min(ratios):.2f} to {max(ratios):.2f})"
    figures.check(f"{load}: {what}", shown, f"at least {wanted}", is_reached=ours / theirs >= wanted)
