"""Defines the result file of a benchmark run, with the host, the commit and all measurements.

Times are in seconds unless the field name has a unit.
"""

import os
import platform
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path

import msgspec

from bench.checkout import HERE
from bench.scenarios import Case

FOLDER = HERE / "build" / "bench"

#: Packages whose versions affect the results.
_PACKAGES = ("aiohttp", "msgspec", "uvloop")
_FSYNCS = 200


@dataclass(frozen=True, kw_only=True)
class Point(Case):
    """A case and its measurement."""

    per_second: float
    p50: float
    p99: float
    failures: int = 0
    #: CPU microseconds per operation over all processes of the system, or 0 if unknown.
    processor_us: float = 0.0
    #: The part of `processor_us` used by the node that was leader at the start of the measurement.
    leader_us: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The host of a run. Results from different hosts are not comparable."""

    processors: int
    model: str
    memory_bytes: int
    kernel: str
    python: str
    #: Median time to fsync 4 KiB in the temporary folder, which also holds the nodes' data.
    fsync_us: float


@dataclass(slots=True, kw_only=True)
class Run:
    """The contents of one result file."""

    machine: Machine
    commit: str
    #: UTC, in ISO 8601 format.
    date: str
    versions: dict[str, str]
    #: Duration of each measurement.
    seconds: float
    points: list[Point]

    def write(self, path: Path) -> None:
        """Writes one line for each point."""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(msgspec.json.encode(self).replace(b"},{", b"},\n{") + b"\n")


@contextmanager
def recording(kind: str, seconds: float) -> Iterator[list[Point]]:
    """Yields a list for the measurements. Writes it to a new result file on exit, also after an error."""
    date = datetime.now(UTC).isoformat(timespec="seconds")
    versions = {name: version(name) for name in _PACKAGES}
    run = Run(machine=_this_machine(), commit=_commit(), date=date, versions=versions, seconds=seconds, points=[])
    try:
        yield run.points
    finally:
        path = FOLDER / f"{kind}-{date.replace(':', '')}.json"
        run.write(path)
        print(f"The results are in {path}.")


def read_run(path: Path) -> Run:
    """Reads a result file. Raises msgspec.ValidationError if the file is not a `Run`."""
    return msgspec.json.decode(path.read_bytes(), type=Run)


def _commit() -> str:
    """Returns the current commit, with the suffix `-dirty` if there are uncommitted changes."""
    git = ["git", "-C", str(HERE), "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    return subprocess.run(git, check=True, capture_output=True, text=True).stdout.strip()


def _this_machine() -> Machine:
    return Machine(
        processors=len(os.sched_getaffinity(0)),
        model=_processor_model(),
        memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        kernel=platform.release(),
        python=platform.python_version(),
        fsync_us=_fsync_us(),
    )


def _processor_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def _fsync_us() -> float:
    took = []
    with tempfile.TemporaryFile() as file:
        for _ in range(_FSYNCS):
            file.write(bytes(4096))
            file.flush()
            began = time.perf_counter()
            os.fdatasync(file.fileno())
            took.append(time.perf_counter() - began)
    return sorted(took)[_FSYNCS // 2] * 1e6
