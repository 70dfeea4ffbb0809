"""Compares our library with redis-py, and our workers with Celery on Mufakat and on RabbitMQ."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from typing import Any

from redis.utils import HIREDIS_AVAILABLE

from bench.checkout import HERE
from bench.formats import number
from bench.python.records import read_starts, wait_handled
from bench.results import Section
from bench.systems import SEND, WRITE
from bench.systems.mufakat import ALL_GROUPS, Mufakat, free_addresses, leader_first
from bench.systems.programs import running
from bench.systems.rabbitmq import RabbitMQ

NODES = 3
LIBRARY, REDIS_PY = CLIENTS = ("mufakat", "redis-py")
WORKERS, CELERY, CELERY_RABBITMQ = JOB_SYSTEMS = ("workers", "celery", "rabbitmq")
#: Jobs of a backlog, and jobs for an idle worker, for each second of `Effort.seconds`.
BACKLOG_JOBS, PACED_JOBS = 2_000, 200
#: Additional jobs at the start of these two phases, which are not measured.
BACKLOG_WARM_UP_JOBS, PACED_WARM_UP_JOBS = 200, 20


def measure_library(section: Section, clients: Sequence[str] = CLIENTS, checkout: Path = HERE) -> None:
    """Adds two columns for each client: the rate, and then the CPU time."""
    parser = "with hiredis" if HIREDIS_AVAILABLE else "without hiredis"
    names = {LIBRARY: "our library", REDIS_PY: f"redis-py {version('redis')} {parser}"}
    redis_ports = [port for _, port in free_addresses(2 * NODES)[NODES:]]
    with Mufakat(checkout).started(NODES, ALL_GROUPS, redis_ports) as cluster:
        host, port = leader_first(cluster.addresses, WRITE)[0]
        redis_port = redis_ports[cluster.addresses.index((host, port))]
        urls = {LIBRARY: f"http://{host}:{port}", REDIS_PY: f"redis://{host}:{redis_port}"}
        for client in _alternating(clients, section.effort.rounds):
            figures = _output(_command("cache_client", urls[client], section.effort.seconds), checkout)
            for row, (per_second, cpu_us) in figures.items():
                section.add(row, f"{names[client]}, per second", per_second)
                section.add(row, f"{names[client]}, CPU µs per call", cpu_us)


def measure_jobs(section: Section, systems: Sequence[str] = JOB_SYSTEMS, checkout: Path = HERE) -> None:
    """Each run has a new queue and a new worker. Its clients connect to the leader of the queue."""
    celery, rabbitmq = f"Celery {version('celery')}", RabbitMQ()
    names = {WORKERS: "our workers", CELERY: f"{celery} on Mufakat", CELERY_RABBITMQ: f"{celery} on {rabbitmq.name}"}
    schemes = {WORKERS: "http", CELERY: "mufakat", CELERY_RABBITMQ: "amqp"}
    with ExitStack() as stack:
        theirs = stack.enter_context(rabbitmq.running(NODES)) if CELERY_RABBITMQ in systems else ()
        ours = stack.enter_context(Mufakat(checkout).running(NODES)) if {WORKERS, CELERY} & {*systems} else ()
        for run, system in enumerate(_alternating(systems, section.effort.rounds)):
            host, port = theirs[0] if system == CELERY_RABBITMQ else leader_first(ours, SEND)[0]
            queue = f"jobs-{run}"
            figures = _run_jobs(f"{schemes[system]}://{host}:{port}", queue, section.effort.seconds, checkout)
            if system == CELERY_RABBITMQ:
                rabbitmq.check_quorum_queue(queue, NODES)
            print("    " + "; ".join(f"{column}: {number(value)}" for column, value in figures.items()), flush=True)
            for column, value in figures.items():
                section.add(names[system], column, value)


def job_figures(*, sent_s: Sequence[float], started_s: Sequence[float], backlog: int) -> dict[str, float]:
    """Evaluates the times of all jobs of a run. The first `backlog` jobs were sent before the worker started."""

    def per_second(times_s: Sequence[float]) -> float:
        measured_s = sorted(times_s[:backlog])[BACKLOG_WARM_UP_JOBS:]
        return (len(measured_s) - 1) / (measured_s[-1] - measured_s[0])

    waits_ms = [(started - sent) * 1000 for sent, started in zip(sent_s, started_s, strict=True)]
    paced_ms = waits_ms[backlog + PACED_WARM_UP_JOBS :]
    return {
        "sent per second": per_second(sent_s),
        "handled per second": per_second(started_s),
        "send to handler, median ms": median(paced_ms),
        "send to handler, p99 ms": quantiles(paced_ms, n=100, method="inclusive")[-1],
    }


def _run_jobs(url: str, queue: str, seconds: float, checkout: Path) -> dict[str, float]:
    backlog = BACKLOG_WARM_UP_JOBS + max(2, round(BACKLOG_JOBS * seconds))
    jobs = backlog + PACED_WARM_UP_JOBS + max(2, round(PACED_JOBS * seconds))
    with TemporaryDirectory(prefix="mufakat-jobs-") as home:
        records, log = Path(home, "records"), Path(home, "worker.log")
        records.touch()
        client = ("job_client", url, queue, records)
        sent_s = _output(_command(*client, "send", 0, backlog), checkout)
        with running(_command(*client, "work"), log, _environ(checkout)):
            try:
                wait_handled(records, backlog, pause_seconds=0.1)
                sent_s += _output(_command(*client, "pace", backlog, jobs), checkout)
            except (TimeoutError, subprocess.CalledProcessError) as error:
                error.add_note(f"The worker's log:\n{log.read_text()}")
                raise
        return job_figures(sent_s=sent_s, started_s=read_starts(records, jobs), backlog=backlog)


def _alternating(systems: Sequence[str], rounds: int) -> Iterator[str]:
    for each in range(rounds):
        for system in reversed(systems) if each % 2 else systems:
            print(f"  run {each + 1} of {rounds}: {system}", flush=True)
            yield system


def _command(module: str, *arguments: object) -> list[str]:
    return [sys.executable, "-m", f"bench.python.{module}", *map(str, arguments)]


def _environ(checkout: Path) -> dict[str, str]:
    """Selects the library of `checkout`. Drops variables such as CELERY_BROKER_URL, which would redirect the load."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("CELERY_", "MUFAKAT_"))}
    return {**kept, "PYTHONPATH": f"{checkout / 'clients' / 'python'}:{HERE}"}


def _output(command: Sequence[str], checkout: Path) -> Any:
    return json.loads(subprocess.check_output(command, env=_environ(checkout), cwd=HERE))
