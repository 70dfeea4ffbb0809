"""Evaluates the measurements of the soak test."""

from collections.abc import Sequence
from itertools import pairwise
from statistics import median
from typing import NamedTuple

#: Below this number of messages per second, no send may be throttled.
PROMISED_RATE = 3_000
#: The rate is an average over the deduplication window of SQS.
RATE_SECONDS = 300
#: Memory may grow for this long, because the nodes keep each idempotency key for ten minutes.
FILLING_SECONDS = 600
#: A shorter run cannot show whether memory levels off.
FULL_SECONDS = 720
#: The allowed later growth, as a share of the growth while the tables filled. Steady growth adds twice this share.
LATE_GROWTH_SHARE_MAX = 0.075
#: Resident memory varies by this much without a leak.
NOISE_BYTES = 16 << 20


class Progress(NamedTuple):
    """The totals of one load at one moment."""

    seconds: float
    accepted: int
    throttled: int


class Verdict(NamedTuple):
    #: None if the run was too short for this check.
    passed: bool | None
    text: str


def throttling(name: str, history: Sequence[Progress]) -> Verdict:
    """Fails if a send was throttled while the load was below the promised rate."""
    for before, now in pairwise(history):
        if now.throttled > before.throttled:
            start = next(each for each in history if each.seconds >= now.seconds - RATE_SECONDS)
            rate = (now.accepted - start.accepted) / (now.seconds - start.seconds)
            if rate < PROMISED_RATE:
                return Verdict(False, f"{name}: throttled after {now.seconds:.0f} s, at {rate:,.0f} per second")
    seconds, accepted, throttled = history[-1]
    note = f" (this host did not reach {PROMISED_RATE:,})" if accepted / seconds < PROMISED_RATE else ""
    return Verdict(True, f"{name}: {throttled:,} sends throttled at {accepted / seconds:,.0f} per second{note}")


def memory(name: str, history: Sequence[tuple[float, int]]) -> Verdict:
    """Fails if a node still grows after its tables have filled. `history` has pairs of seconds and bytes."""
    end_s = history[-1][0]
    if end_s < FULL_SECONDS:
        return Verdict(None, f"{name}: the memory check needs a run of {FULL_SECONDS} s")
    # The median of a minute ignores the short peak of a snapshot.
    first, filled, last = (
        median(size for seconds, size in history if abs(seconds - middle_s) <= 30)
        for middle_s in (30, FILLING_SECONDS, end_s - 30)
    )
    allowed = filled + max(NOISE_BYTES, (filled - first) * LATE_GROWTH_SHARE_MAX)
    return Verdict(
        last <= allowed,
        f"{name}: {filled / 2**20:.0f} MiB after {FILLING_SECONDS} s, and {last / 2**20:.0f} MiB at the end "
        f"(limit: {allowed / 2**20:.0f})",
    )
