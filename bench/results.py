"""Defines the result file of `make bench`, which has the host, the commit and the measurements of each section.

Times are in seconds unless the field name has a unit.
"""

import os
import platform
import re
import subprocess
import sys
import sysconfig
import tempfile
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from bench.checkout import HERE
from bench.scenarios import Case

#: The latest measurements on this host.
MEASURED = HERE / "build" / "bench" / "results.json"
#: The measurements that the docs show.
PUBLISHED = HERE / "docs" / "performance" / "results.json"

_FSYNCS = 200

#: Row -> column -> the result of each run.
Samples = dict[str, dict[str, list[float]]]


@dataclass(frozen=True, kw_only=True)
class Point:
    """One run of a case."""

    case: Case
    per_second: float
    p50: float
    p99: float
    #: The longest latency. Only `bench.native` reports it.
    slowest: float = 0.0
    failures: int = 0
    #: CPU microseconds per operation over all processes that serve clients, or 0 if unknown.
    processor_us: float = 0.0
    #: The part of `processor_us` used by the node that was leader at the start of the measurement.
    leader_us: float = 0.0
    #: The snapshots that one Mufakat node took, if `bench.native` generated the load.
    snapshots: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The host of a run. Results from different hosts are not comparable."""

    processors: int
    model: str
    memory_bytes: int
    kernel: str
    #: The version and the build, which affect the rates.
    python: str
    #: Median time to fsync 4 KiB in the temporary folder, which also holds the nodes' data.
    fsync_us: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Effort:
    """How much the sections measure."""

    #: Runs of each figure.
    rounds: int = 5
    #: Runs of a figure that needs a restart or a new cluster for each run.
    restarts: int = 3
    #: Duration of a run with constant load.
    seconds: float = 1.0
    #: The same with `bench.native`.
    native_seconds: float = 3.0
    #: Duration of a run that must include snapshots.
    sustained_seconds: float = 25.0
    #: BullMQ jobs per run.
    jobs: int = 3_000
    #: Locks, messages, keys or elements whose memory is measured.
    items: int = 100_000
    #: Size of the values that are loaded before the restarts.
    data_mib: int = 1_024


@dataclass(slots=True, kw_only=True)
class Section:
    """The measurements of one module of `bench.sections`."""

    machine: Machine
    commit: str
    #: UTC, in ISO 8601 format.
    date: str
    effort: Effort
    points: list[Point] = field(default_factory=list)
    samples: Samples = field(default_factory=dict)
    #: The errors because of which runs are missing.
    problems: list[str] = field(default_factory=list)

    def runs_of(self, case: Case) -> list[Point]:
        return [point for point in self.points if point.case == case]

    def add(self, row: str, column: str, *values: float) -> None:
        self.samples.setdefault(row, {}).setdefault(column, []).extend(values)


#: Section name -> its measurements.
Results = dict[str, Section]


def new_section(effort: Effort) -> Section:
    date = datetime.now(UTC).isoformat(timespec="seconds")
    return Section(machine=_this_machine(), commit=_commit(), date=date, effort=effort)


def read_results(path: Path) -> Results:
    """Returns no sections if the file does not exist. Raises msgspec.DecodeError if it is no result file."""
    return msgspec.json.decode(path.read_bytes(), type=Results) if path.exists() else {}


def write_results(results: Results, path: Path) -> None:
    """Replaces the file atomically. Each point gets its own line."""
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(".tmp")
    unfinished.write_bytes(msgspec.json.encode(results).replace(b"},{", b"},\n{").replace(b']},"', b']},\n"') + b"\n")
    unfinished.replace(path)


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
        python=_python_build(),
        fsync_us=_fsync_us(),
    )


def _python_build() -> str:
    maker = re.search(r"packaged by ([^|]+?) \|", sys.version)
    is_debian = Path(sys.base_prefix) == Path("/usr") and Path("/etc/debian_version").exists()
    # Debian optimizes its build without this option.
    is_optimized = is_debian or "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    origin = f" of {maker[1]}" if maker else " of Debian" if is_debian else ""
    return f"{platform.python_version()}{origin}, {'with' if is_optimized else 'without'} profile-guided optimization"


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
