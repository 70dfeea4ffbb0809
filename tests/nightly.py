"""Runs the nightly tier, or some of its named parts: `make test-nightly PART="docker bugs"`.

`make test-affected` runs the parts whose folders a range of commits has changed.

A part should take at most `PART_MINUTES_MAX` on two processors. A failed part does not stop the later ones.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from tests.released import FLOOR_RELEASE

ROOT = Path(__file__).parents[1]
PART_MINUTES_MAX = 20

Command = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Part:
    commands: Sequence[Command]
    #: The folders and files whose faults this part finds, and its own tests. Paths are separated by spaces.
    exercises: str

    def is_affected_by(self, path: str) -> bool:
        """Pages affect no part, because the gate runs their examples."""
        return not path.endswith(".md") and any(map(PurePosixPath(path).is_relative_to, self.exercises.split()))


def make(words: str) -> Command:
    return ("make", "--no-print-directory", *words.split())


def module(words: str) -> Command:
    return (sys.executable, "-m", *words.split())


def marked_tests(*arguments: str) -> Command:
    return (*module("pytest --numprocesses auto --dist loadgroup --tier nightly"), *arguments)


def with_dependencies(name: str, *, resolution: str) -> list[Command]:
    """Runs the main tests and those of all workers with other versions of the packages that users install."""
    venv = f"build/{name}"
    adapters = [f"tests/library/frameworks/test_{name}.py" for name in ("celery", "taskiq")]
    extras = "certs,celery,dogpile,opentelemetry,reload,taskiq"
    # The tests of the middleware need these. Each version of OpenTelemetry's SDK needs the same version of its API.
    sdks = "opentelemetry-sdk>=1.27 sentry-sdk>=3.1"
    # The tests of a worker's shutdown run it under these.
    hosts = "fastapi>=0.120 gevent>=25.9 uvicorn>=0.38"
    wanted = f"-r pyproject.toml -r clients/python/pyproject.toml --extra {extras} {sdks} {hosts}"
    return [
        make(f"VENV={venv} {venv}/.installed-test"),
        module(f"uv pip install --python {venv} --upgrade --only-binary :all: --resolution {resolution} {wanted}"),
        make(f"VENV={venv} test"),
        (f"{venv}/bin/python", "-m", "pytest", "tests/library/workers", *adapters),
    ]


#: The parts that run the `nightly` tests of some folders in tests/. The part `services` runs those of all others.
FOLDERS = {
    "protocols": ("services/protocols",),
    "faults": ("chaos", "raft", "simulation"),
    "clusters": ("cluster", "deployment", "packaging"),
    "interruptions": ("interruptions",),
    "monitoring": ("monitoring",),
    "library": ("library", "powershell"),
    "browser": ("browser",),
    "clients": ("redis_clients", "sqs_clients"),
    "released": ("released",),
}


def tests_of(part: str, exercises: str, *further: Command) -> dict[str, Part]:
    folders = [f"tests/{name}" for name in FOLDERS[part]]
    return {part: Part([marked_tests(*folders), *further], " ".join([exercises, *folders]))}


#: The code that replicates any service.
REPLICATION = "raft common services/base"
SERVICES = "services/lock services/queue services/cache"
SIMULATOR = "services/simulation tests/simulation tests/faults.mk"
LIBRARY = "clients/python/mufakat"
COMMANDS = "clients/python/mufakat_cli services/cli services/tools"
NODE = "services/app.py services/server services/operations"
CHART = (
    "docker/kubernetes docker/Dockerfile services/tools/launcher/commands/member_sets.py "
    "services/tools/launcher/recovery tests/kubernetes"
)
DEPENDENCIES = ".python-version pyproject.toml clients/python/pyproject.toml release/requirements"

PARTS: dict[str, Part] = {
    "services": Part(
        [marked_tests(*(f"--ignore=tests/{name}" for names in FOLDERS.values() for name in names))],
        f"{REPLICATION} {SERVICES} {NODE} services/compat services/tools bench "
        "tests/access tests/bench tests/common tests/docs tests/services",
    ),
    **tests_of("protocols", "services/protocols/http services/protocols/redis services/protocols/sqs services/cache"),
    **tests_of("faults", f"{REPLICATION} {SERVICES} services/simulation tests/scenarios"),
    **tests_of("clusters", f"{COMMANDS} {NODE} {DEPENDENCIES} raft/admission docker release Makefile"),
    **tests_of("interruptions", f"{COMMANDS} raft/storage"),
    **tests_of("monitoring", "docker/monitoring common/telemetry raft/reporting services/operations"),
    **tests_of("library", "clients"),
    **tests_of("browser", "services/protocols/web"),
    **tests_of("clients", "services/protocols/redis services/protocols/sqs services/queue services/cache"),
    **tests_of(
        "released",
        f"{REPLICATION} {SERVICES} {NODE} {LIBRARY} {COMMANDS} services/compat services/protocols",
        make(f"chaos-upgrade FROM={FLOOR_RELEASE} ROUNDS=1"),
    ),
    "eager": Part([module("pytest --numprocesses auto --dist loadgroup --eager-tasks tests/library")], LIBRARY),
    "seeds": Part(
        [
            module("tests.simulation --core --seed 21 --seeds 980"),
            module("tests.simulation --seeds 200"),
            module("tests.simulation --payloads --seed 2 --seeds 199"),
            module("tests.services.protocols.redis.lua_fuzz --seed 500 --scripts 20000"),
        ],
        f"{REPLICATION} {SERVICES} {SIMULATOR} {LIBRARY} services/protocols/http services/protocols/redis",
    ),
    "cache-seeds": Part(
        [module("tests.simulation --transactions --seed 2 --seeds 499")],
        f"raft/core services/cache services/protocols/redis {SIMULATOR}",
    ),
    "mixed-seeds": Part(
        [module("tests.simulation --mixed --seed 2 --seeds 499")],
        f"services/cache services/protocols/redis {SIMULATOR}",
    ),
    "space-seeds": Part(
        [module("tests.simulation --space --seed 2 --seeds 241")],
        "raft/storage raft/snapshots raft/payloads services/base services/queue/replicated/persistence "
        "services/queue/replicated/storage services/queue/replicated/indexes tests/simulation/space",
    ),
    "health-seeds": Part(
        [module("tests.simulation --health --seed 3 --seeds 250")],
        "raft/health raft/transport tests/simulation/health",
    ),
    "admission": Part([make("sim-admission")], "raft/admission raft/core tests/raft/admission"),
    "bugs": Part(
        [make("sim-selftest"), make("sim-shell-selftest")],
        f"{REPLICATION} {SERVICES} {SIMULATOR} {LIBRARY} services/protocols/http services/protocols/redis "
        "tests/planting.py tests/raft tests/services",
    ),
    "history": Part(
        [make("check-history"), make("check-history-selftest")],
        "raft services/lock services/cache tests/chaos/history",
    ),
    "network": Part(
        [make("chaos-network")],
        f"raft/transport common/net common/lookups.py {LIBRARY}/_connection tests/chaos/network "
        "tests/name_server.py tests/packet_loss.py",
    ),
    "leases": Part([make("check-leases")], "raft/core/leases.py tests/lease_model"),
    "memory": Part([make("sim-soak")], f"{REPLICATION} {SERVICES} {NODE} services/protocols tests/chaos/soak"),
    "docker": Part([make("test-docker")], "docker .dockerignore services/tools/launcher tests/docker"),
    "kubernetes": Part([make("test-kubernetes ONLY=test_changes")], CHART),
    "kubernetes-data": Part([(*make("test-kubernetes"), "ONLY=test_backups or test_volumes")], CHART),
    "kubernetes-moves": Part(
        [(*make("test-kubernetes"), "ONLY=not (test_changes or test_backups or test_volumes)")], CHART
    ),
    "redis": Part([make("test-redis")], "services/protocols/redis services/cache"),
    "oldest": Part(with_dependencies("oldest", resolution="lowest-direct"), DEPENDENCIES),
    "newest": Part(with_dependencies("newest", resolution="highest"), DEPENDENCIES),
}


def paths_changed_by(commits: str) -> list[str]:
    """Takes a range such as `A..B`. One commit `A` means the changes of tracked files since then."""
    # For `A..B`, git would also list what only A has changed. A moved file affects the folder that it has left, too.
    compared = commits if "..." in commits else commits.replace("..", "...")
    command = ("git", "diff", "--name-only", "--no-renames", "-z", "--end-of-options", compared, "--")
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True).stdout.split("\0")[:-1]


def run_part(name: str) -> tuple[bool, str]:
    """Returns whether all commands of the part passed, and its line of the summary."""
    began = time.monotonic()
    # Otherwise `docker` would pass without an engine.
    environ = {**os.environ, "PYTEST_ADDOPTS": f"-rfEs --no-empty-run {os.environ.get('PYTEST_ADDOPTS', '')}"}
    codes = [subprocess.run(command, cwd=ROOT, env=environ).returncode for command in PARTS[name].commands]
    minutes = (time.monotonic() - began) / 60
    note = f" (over {PART_MINUTES_MAX} minutes; split this part)" if minutes > PART_MINUTES_MAX else ""
    return not any(codes), f"{name:<16} {minutes:5.1f} min  {'FAILED' if any(codes) else 'passed'}{note}"


def main(words: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.nightly")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"default: all of {', '.join(PARTS)}")
    parser.add_argument("--affected-by", metavar="COMMITS", help="only the parts that this range of commits affects")
    parser.add_argument("--list", action="store_true", help="only print the names of the parts, as JSON")
    arguments = parser.parse_args(words)
    names = arguments.parts or [*PARTS]
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"there is no part `{unknown[0]}`; choose from {', '.join(PARTS)}")
    if arguments.affected_by is not None:
        # Otherwise a mistyped or reversed range would pass without a test.
        if not (paths := paths_changed_by(arguments.affected_by)):
            parser.error(f"`{arguments.affected_by}` has no changes; write a range such as COMMITS=HEAD~3..HEAD")
        names = [name for name in names if any(map(PARTS[name].is_affected_by, paths))]
    if arguments.list:
        print(json.dumps(names))
        return 0
    print(f"Parts to run: {', '.join(names) or 'none'}", flush=True)
    results = []
    for number, name in enumerate(names, 1):
        print(f"Part {number} of {len(names)}: {name}", flush=True)
        results.append(run_part(name))
    print("", *(line for _, line in results), sep="\n")
    return 0 if all(has_passed for has_passed, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
