"""Stores the throughput over time during a failover, as a file for the report."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from bench.results import FOLDER, Machine, begin_run


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """The result of one run of `bench.demo`."""

    machine: Machine
    commit: str
    date: str
    #: Width of a time bucket.
    slice_seconds: float
    #: Completed calls in each time bucket.
    calls: Sequence[int]
    failures: int
    #: Longest interval without a completed call.
    gap_seconds: float
    #: (seconds since the start, description) for each cluster event.
    events: Sequence[tuple[float, str]]


def write_timeline(
    slice_seconds: float, calls: Sequence[int], failures: int, gap_seconds: float, events: Sequence[tuple[float, str]]
) -> Path:
    """Writes a new timeline file and returns its path."""
    run = begin_run()
    timeline = Timeline(
        machine=run.machine, commit=run.commit, date=run.date, slice_seconds=slice_seconds, calls=calls,
        failures=failures, gap_seconds=gap_seconds, events=events,
    )  # fmt: skip
    path = FOLDER / f"failover-{run.date.replace(':', '')}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.encode(timeline) + b"\n")
    return path


def read_timeline(path: Path) -> Timeline:
    """Reads a timeline file. Raises msgspec.ValidationError if the file is not a `Timeline`."""
    return msgspec.json.decode(path.read_bytes(), type=Timeline)
