"""Fits a two-parameter model to the measured CPU time and uses it to predict the maximum throughput.

Each request has its own cost, plus a part of the fixed cost of its batch. With four times as many users, batches
are about twice as large:

    processor time = own + shared / sqrt(users)

The throughput of a host is its CPU capacity divided by the CPU time that the nodes and the users need per
operation. The leader sets a second limit, because its Python process uses only one CPU at a time.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from bench.report.measured import Measured

OURS = "mufakat"


@dataclass(frozen=True, slots=True)
class Cost:
    """The fitted model. It gives the CPU microseconds of all nodes per operation for a number of users."""

    own_us: float
    shared_us: float
    #: The largest relative error of the model over the measured values.
    error: float

    def at(self, users: float) -> float:
        return self.own_us + self.shared_us / math.sqrt(users)


def fit(measured: Sequence[tuple[int, float]]) -> Cost:
    """Fits the model by least squares on the relative errors. Needs (users, CPU microseconds) for two or more
    loads."""
    # With r = 1/cost and s = r/sqrt(users), a perfect fit has own*r + shared*s = 1.
    rows = [(1 / cost, 1 / cost / math.sqrt(users)) for users, cost in measured]
    rr, rs, ss = (sum(row[i] * row[j] for row in rows) for i, j in ((0, 0), (0, 1), (1, 1)))
    r, s = (sum(row[i] for row in rows) for i in (0, 1))
    determinant = rr * ss - rs * rs
    own, shared = (r * ss - s * rs) / determinant, (s * rr - r * rs) / determinant
    if own < 0:
        own, shared = 0.0, s / ss
    elif shared < 0:
        own, shared = r / rr, 0.0
    error = max(abs(own * row[0] + shared * row[1] - 1) for row in rows)
    return Cost(own, shared, error)


@dataclass(frozen=True, slots=True)
class Limit:
    """The throughput model of one operation type at the highest measured number of users."""

    work: str
    users: int
    cost: Cost
    #: CPU time of the load generator per operation.
    users_us: float
    #: CPU time of the leader per operation.
    leader_us: float
    processors: int
    measured: float

    def predicted(self, processors: int) -> float:
        """Returns the predicted operations per second with `processors` fully used CPUs."""
        return min(processors / (self.cost.at(self.users) + self.users_us), 1 / self.leader_us) * 1e6


def costs(measured: Measured, work: str) -> list[tuple[int, float]]:
    """Returns (users, CPU microseconds) for the HTTP measurements on three nodes without preloaded data."""
    same = {"system": OURS, "work": work, "way": "http", "spread": "all", "nodes": 3}
    points = measured.points("users", **same) + measured.points("way", **same)
    return sorted((point.users, point.processor_us) for point in points if point.processor_us)


def limit(measured: Measured, work: str) -> Limit | None:
    """Returns the throughput model for `work`, or None if there are too few measurements."""
    known = costs(measured, work)
    ours = measured.points("users", system=OURS, work=work)
    if len({users for users, _ in known}) < 2 or not ours or not ours[-1].leader_us:
        return None
    most = max(ours, key=lambda point: point.users)
    return Limit(
        work, most.users, fit(known), most.users_us, most.leader_us, measured.results.machine.processors,
        most.per_second,
    )  # fmt: skip
