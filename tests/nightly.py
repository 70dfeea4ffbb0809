"""Runs the nightly tier, or some of its named parts: `make test-nightly PART="docker bugs"`.

A part should take at most `PART_MINUTES_MAX` on two processors. A failed part does not stop the later ones.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).parents[1]
PART_MINUTES_MAX = 20

Command = tuple[str, ...]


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
}

PARTS: dict[str, Sequence[Command]] = {
    "services": [marked_tests(*(f"--ignore=tests/{name}" for names in FOLDERS.values() for name in names))],
    **{part: [marked_tests(*(f"tests/{name}" for name in names))] for part, names in FOLDERS.items()},
    "eager": [module("pytest --numprocesses auto --dist loadgroup --eager-tasks tests/library")],
    "seeds": [
        module("tests.simulation --core --seed 21 --seeds 980"),
        module("tests.simulation --seed 2 --seeds 199"),
        module("tests.simulation --payloads --seed 2 --seeds 199"),
        module("tests.services.protocols.redis.lua_fuzz --seed 500 --scripts 20000"),
    ],
    "cache-seeds": [module("tests.simulation --transactions --seed 2 --seeds 499")],
    "mixed-seeds": [module("tests.simulation --mixed --seed 2 --seeds 499")],
    "space-seeds": [module("tests.simulation --space --seed 3 --seeds 240")],
    "health-seeds": [module("tests.simulation --health --seed 3 --seeds 250")],
    "admission": [make("sim-admission")],
    "bugs": [make("sim-selftest"), make("sim-shell-selftest")],
    "history": [make("check-history"), make("check-history-selftest")],
    "network": [make("chaos-network")],
    "leases": [make("check-leases")],
    "memory": [make("sim-soak")],
    "docker": [make("test-docker")],
    "kubernetes": [make("test-kubernetes ONLY=test_changes")],
    "kubernetes-data": [(*make("test-kubernetes"), "ONLY=test_backups or test_volumes")],
    "kubernetes-moves": [(*make("test-kubernetes"), "ONLY=not (test_changes or test_backups or test_volumes)")],
    "redis": [make("test-redis")],
    "oldest": with_dependencies("oldest", resolution="lowest-direct"),
    "newest": with_dependencies("newest", resolution="highest"),
}


def run_part(name: str) -> tuple[bool, str]:
    """Returns whether all commands of the part passed, and its line of the summary."""
    began = time.monotonic()
    # Otherwise `docker` would pass without an engine.
    environ = {**os.environ, "PYTEST_ADDOPTS": f"-rfEs --no-empty-run {os.environ.get('PYTEST_ADDOPTS', '')}"}
    codes = [subprocess.run(command, cwd=ROOT, env=environ).returncode for command in PARTS[name]]
    minutes = (time.monotonic() - began) / 60
    note = f" (over {PART_MINUTES_MAX} minutes; split this part)" if minutes > PART_MINUTES_MAX else ""
    return not any(codes), f"{name:<16} {minutes:5.1f} min  {'FAILED' if any(codes) else 'passed'}{note}"


def main(words: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.nightly")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"default: all of {', '.join(PARTS)}")
    parser.add_argument("--list", action="store_true", help="print the names of the parts as JSON")
    arguments = parser.parse_args(words)
    if arguments.list:
        print(json.dumps([*PARTS]))
        return 0
    names = arguments.parts or [*PARTS]
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"there is no part `{unknown[0]}`; choose from {', '.join(PARTS)}")
    results = []
    for number, name in enumerate(names, 1):
        print(f"Part {number} of {len(names)}: {name}", flush=True)
        results.append(run_part(name))
    print("", *(line for _, line in results), sep="\n")
    return 0 if all(has_passed for has_passed, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
