"""Defines the result file of a benchmark run, with the host, the commit, the settings and all measurements.

`python -m bench` writes the file and the report reads it. Times are in seconds unless the field name has a unit.
"""

import os
import platform
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path

import msgspec

FOLDER = Path(__file__).resolve().parents[1] / "build" / "bench"

#: Packages whose versions affect the results.
_PACKAGES = ("aiohttp", "msgspec", "uvloop")
_FSYNCS = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """One measurement of one system under one load."""

    #: Name of the scenario in `bench.scenarios`.
    scenario: str
    system: str
    #: The operation, as defined in `bench.systems`.
    work: str
    #: The protocol: "http" or "stream" for Mufakat, or the name of another system's protocol.
    way: str = "http"
    #: The nodes that receive requests: "all", only the "leader", or only one "follower".
    spread: str = "all"
    nodes: int = 3
    #: Number of connections, or of concurrent requests if the protocol is "stream".
    users: int
    #: Offered operations per second in an open loop, or None for a closed loop.
    rate: float | None = None
    value_bytes: int = 100
    #: Number of preloaded keys, messages or locks.
    state: int = 0
    #: Systems are measured alternately. Points with the same round number form a pair.
    round: int = 1
    per_second: float
    p50: float
    p90: float
    p99: float
    p999: float
    failures: int = 0
    #: Message of the first failure.
    failure: str = ""
    #: CPU microseconds per operation over all processes of the system, or 0 if unknown.
    processor_us: float = 0.0
    #: The part of `processor_us` used by the node that was leader at the start of the measurement.
    leader_us: float = 0.0
    #: CPU microseconds per operation of the load generator, which runs on the same host.
    users_us: float = 0.0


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
    settings: dict[str, str | int | float | None]
    points: list[Point] = field(default_factory=list)

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(msgspec.json.format(msgspec.json.encode(self), indent=1) + b"\n")


def begin_run(**settings: str | int | float | None) -> Run:
    """Returns an empty run that describes this checkout and this host."""
    return Run(
        machine=_this_machine(),
        commit=_commit(),
        date=datetime.now(UTC).isoformat(timespec="seconds"),
        versions={name: version(name) for name in _PACKAGES},
        settings=settings,
    )


def read_run(path: Path) -> Run:
    """Reads a result file. Raises msgspec.ValidationError if the file is not a `Run`."""
    return msgspec.json.decode(path.read_bytes(), type=Run)


def _commit() -> str:
    """Returns the current commit, with the suffix `-dirty` if there are uncommitted changes."""
    git = ["git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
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
