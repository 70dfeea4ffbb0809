"""Pairs each Mufakat measurement of `make bench-peers` with the other system's measurement from the same round."""

import statistics
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from bench.report.labels import LONG
from bench.report.measured import Measured, having, median
from bench.report.model import OURS
from bench.results import Point


@dataclass(frozen=True, slots=True)
class Pairing:
    name: str
    ours: list[Point]
    theirs: list[Point]

    @property
    def system(self) -> str:
        return self.theirs[0].system

    @property
    def work(self) -> str:
        """Description of Mufakat's operation, and of the other system's operation if that differs."""
        ours, theirs = LONG[self.ours[0].work], LONG[self.theirs[0].work]
        return ours if ours == theirs else f"{ours} (there {theirs})"

    @property
    def ratios(self) -> list[float]:
        """Mufakat's speedup in each round, sorted. It is based on latency for one user, and on throughput
        otherwise."""
        field = "p50" if self.is_latency else "per_second"
        pairs = zip(self.ours, self.theirs, strict=True)
        ratios = [getattr(our, field) / getattr(their, field) for our, their in pairs]
        return sorted(1 / ratio if self.is_latency else ratio for ratio in ratios)

    @property
    def ratio(self) -> float:
        return statistics.median(self.ratios)

    @property
    def is_latency(self) -> bool:
        return self.ours[0].users == 1


def pairings(measured: Measured) -> Iterator[Pairing]:
    points = measured.peers.points if measured.peers else []
    for name in dict.fromkeys(point.scenario for point in points):
        row = sorted(having(points, scenario=name), key=lambda point: point.round)
        ours = [point for point in row if point.system == OURS]
        theirs = [point for point in row if point.system != OURS]
        if ours and len(ours) == len(theirs):
            yield Pairing(name, ours, theirs)


def side_by_side(measured: Measured, *, users: int, value_bytes: int) -> Mapping[str, Mapping[str, float]]:
    """Returns {operation: {system: rate per second}} with Mufakat first, for operations that several systems ran."""
    measured_points = measured.peers.points if measured.peers else []
    points = having(measured_points, users=users, value_bytes=value_bytes, spread="all")
    tables = {}
    for work in dict.fromkeys(point.work for point in points):
        systems = dict.fromkeys(point.system for point in having(points, work=work))
        if len(systems) > 1:
            ordered = sorted(systems, key=lambda system: system != OURS)
            tables[work] = {
                system: median(having(points, work=work, system=system), "per_second") for system in ordered
            }
    return tables
