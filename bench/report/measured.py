"""Loads the input of the report: the latest result files of `make bench`, `make bench-peers` and `make demo`.

The files are copied to `docs/performance/`. Readers can then inspect the raw data, and the page can be regenerated
without running the benchmarks.
"""

import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from bench.results import FOLDER, Point, Run, read_run
from bench.scenarios import SCENARIOS
from bench.timeline import Timeline, read_timeline

KEPT = Path(__file__).resolve().parents[2] / "docs" / "performance"


class NothingMeasured(Exception):
    """There is no result file to build the report from."""


@dataclass(frozen=True, slots=True)
class Measured:
    """The results for the report. A field is None if its benchmark has not run yet."""

    results: Run
    peers: Run | None = None
    failover: Timeline | None = None

    def points(self, scenario: str, **fields: object) -> list[Point]:
        """Returns the points of a `make bench` scenario that have the given field values."""
        return having(self.results.points, scenario=scenario, **fields)


def having(points: Iterable[Point], **fields: object) -> list[Point]:
    return [point for point in points if all(getattr(point, name) == value for name, value in fields.items())]


def median(points: Sequence[Point], field: str) -> float:
    return statistics.median(getattr(point, field) for point in points)


def keep_newest(measured: Path = FOLDER, kept: Path = KEPT) -> list[Path]:
    """Copies the newest result file of each kind to `kept`, skipping partial runs. Returns the source paths."""
    kept.mkdir(parents=True, exist_ok=True)
    found = []
    for name, pattern, is_whole in (
        ("results", "[0-9]*.json", has_all_scenarios),
        ("peers", "peers-*.json", has_several_peers),
        ("failover", "failover-*.json", lambda path: True),
    ):
        if newest := next(filter(is_whole, sorted(measured.glob(pattern), reverse=True)), None):
            # Write one line per point.
            text = msgspec.json.format(newest.read_bytes(), indent=0).replace(b"}, {", b"},\n{")
            (kept / f"{name}.json").write_bytes(text.rstrip() + b"\n")
            found.append(newest)
    return found


def has_all_scenarios(path: Path) -> bool:
    return {scenario.name for scenario in SCENARIOS} <= {point.scenario for point in read_run(path).points}


def has_several_peers(path: Path) -> bool:
    return len({point.system for point in read_run(path).points}) > 2


def read_kept(kept: Path = KEPT) -> Measured:
    """Reads the files that `keep_newest` copied. Raises `NothingMeasured` if there are no `make bench` results."""
    results, peers, failover = (kept / f"{name}.json" for name in ("results", "peers", "failover"))
    if not results.exists():
        raise NothingMeasured("No results of all scenarios were found. `make bench` measures them in ten minutes.")
    return Measured(
        read_run(results),
        read_run(peers) if peers.exists() else None,
        read_timeline(failover) if failover.exists() else None,
    )
