"""Builds and runs the Go programs: the generator for the systems' own protocols, and the servers of etcd and NATS.

Go has the clients that the makers of etcd and NATS maintain. `go.mod` pins them and both servers.
"""

import os
import shutil
import subprocess
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

import msgspec

from bench.checkout import HERE
from bench.scenarios import Case
from bench.systems import REDIS_FEW_WRITES
from bench.systems.programs import Missing
from bench.users import Address, Refused

SOURCES = Path(__file__).parent
#: The name of a program -> its Go package.
PACKAGES = {"native": ".", "etcd": "go.etcd.io/etcd/server/v3", "nats-server": "github.com/nats-io/nats-server/v2"}


class Outcome(msgspec.Struct, frozen=True):
    """The `result` of load.go."""

    successes: int
    per_second: float
    p50: float
    p99: float
    slowest: float
    failures: int
    last_error: str


@cache
def program(name: str) -> Path:
    """Returns an up-to-date program of `PACKAGES`. Raises `Missing` if it cannot be built."""
    if shutil.which("go") is None:
        raise Missing(f"{name} is built with Go; install Go from https://go.dev/dl/")
    path = HERE / "build" / "native" / name
    if not path.exists():
        print(f"Building {name} in build/native, which can take a few minutes.", flush=True)
    done = subprocess.run(("go", "build", "-o", path, PACKAGES[name]), cwd=SOURCES, capture_output=True, text=True)
    if done.returncode:
        raise Missing(f"{name} could not be built: {done.stderr.strip()[-300:]}")
    return path


def generate(
    addresses: Sequence[Address], case: Case, warm_up_seconds: float, seconds: float, observe: Callable[[], None]
) -> Outcome:
    """Runs one load. Calls `observe` after the warm-up, then every second, and at the end.

    Raises: Refused: The generator could not prepare the load, and has printed the reason.
    """
    protocol = "redis" if case.work == REDIS_FEW_WRITES else case.system.split()[0].lower()
    options = {
        "system": protocol,
        "work": case.work,
        "users": case.users,
        "bytes": case.value_bytes,
        "rate": case.rate,
        "warm-up": f"{warm_up_seconds:f}s",
        "duration": f"{seconds:f}s",
    }
    command = [
        str(program("native")),
        *(f"-{option}={value}" for option, value in options.items()),
        *(f"{host}:{port}" for host, port in addresses),
    ]
    # The generator shares the processors with the servers, so it should spend little on garbage collection.
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "GOGC": "800"}) as process:
        try:
            process.stdout.readline()
            observe()
            while not _has_exited(process, seconds_max=1):
                observe()
            observe()
        finally:
            process.kill()
        if process.wait():
            raise Refused(f"The generator could not load {case.system} with {case.work}.")
        return msgspec.json.decode(process.stdout.read(), type=Outcome)


def _has_exited(process: subprocess.Popen[bytes], seconds_max: float) -> bool:
    try:
        process.wait(seconds_max)
    except subprocess.TimeoutExpired:
        return False
    return True
