"""Compares our library with redis-py, and our workers with Celery, Dramatiq and SAQ."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from typing import Any

from redis.utils import HIREDIS_AVAILABLE

from bench.checkout import HERE
from bench.formats import number, spread, table, with_range
from bench.python import batch_client, worker_client
from bench.python.job_client import Queues
from bench.python.records import STALL_SECONDS_MAX, read_starts, wait_handled
from bench.python.worker_client import DRAMATIQ, SAQ, Setup
from bench.results import Effort, Section
from bench.systems import SEND, WRITE
from bench.systems.mufakat import ALL_GROUPS, Mufakat, free_addresses, leader_first
from bench.systems.programs import running
from bench.systems.rabbitmq import RabbitMQ
from bench.systems.redis import Redis
from bench.users import Address

NODES = 3
LIBRARY, REDIS_PY = CLIENTS = ("mufakat", "redis-py")
WORKERS, CELERY, CELERY_DEFAULTS, CELERY_PREFETCH = OUR_SYSTEMS = ("workers", "celery", "defaults", "prefetch")
CELERY_RABBITMQ = "rabbitmq"
JOB_SYSTEMS = (*OUR_SYSTEMS, CELERY_RABBITMQ)
#: The numbers of queues of a worker.
WIDTHS = (1, 500)
#: Jobs of a backlog, and jobs for an idle worker, for each second of `Effort.seconds`.
BACKLOG_JOBS, PACED_JOBS = 2_000, 200
#: Additional jobs at the start of these two phases, which are not measured.
BACKLOG_WARM_UP_JOBS, PACED_WARM_UP_JOBS = 200, 20
#: The concurrent jobs of a worker beside Dramatiq and SAQ -> its backlog for each second of `Effort.seconds`.
WORKER_BACKLOGS = {8: 2_000, 64: 6_000}
#: Dramatiq also runs with this prefetching, because it sleeps whenever it holds as many jobs as it may.
DRAMATIQ_PREFETCH = 1_000
WORKER_SYSTEMS = worker_client.SYSTEMS
OUR_WORKER = "our worker"
BATCH_SYSTEMS = (WORKERS, CELERY)
MEMBERS = 1_000
BATCH_MS, SUBMIT_MS = f"{MEMBERS:,} members and a final job, ms", "a job and its result, ms"
#: `solo` runs the jobs in the worker's own process, which is Celery's fastest way for empty jobs.
CELERY_SETUPS = (batch_client.Setup(8, "prefork"), batch_client.Setup(1, "solo"))
OUR_SETUPS = (batch_client.Setup(8), batch_client.Setup(64))
PER_SECOND, CPU_US = "per second", "CPU µs per job"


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


def measure_jobs(
    section: Section, systems: Sequence[str] = JOB_SYSTEMS, checkout: Path = HERE, widths: Sequence[int] = WIDTHS
) -> None:
    """Each number of queues has new clusters, and each run a new worker. Clients connect to the queues' leader."""
    celery, rabbitmq = f"Celery {version('celery')}", RabbitMQ()
    names = {
        WORKERS: "our workers",
        CELERY: f"{celery} on Mufakat",
        CELERY_DEFAULTS: f"{celery} on Mufakat, without `task_acks_late`",
        CELERY_PREFETCH: f"{celery} on Mufakat, with prefetching",
        CELERY_RABBITMQ: f"{celery} on {rabbitmq.name}",
    }
    for width in widths:
        with ExitStack() as stack:
            theirs = stack.enter_context(rabbitmq.running(NODES)) if CELERY_RABBITMQ in systems else ()
            ours = stack.enter_context(Mufakat(checkout).running(NODES)) if {*OUR_SYSTEMS} & {*systems} else ()
            for system in _alternating(systems, section.effort.rounds):
                address = theirs[0] if system == CELERY_RABBITMQ else leader_first(ours, SEND)[0]
                # The runs of a system share their queues, because RabbitMQ's idle queues would use the processors.
                queues = Queues(f"{system}-", width)
                figures = _run_jobs(url_of(system, address), queues, section.effort.seconds, checkout)
                for column, value in figures.items():
                    section.add(names[system] + (f", {width:,} queues" if width > 1 else ""), column, value)
            if CELERY_RABBITMQ in systems:
                rabbitmq.check_quorum_queues(Queues(f"{CELERY_RABBITMQ}-", width).names, NODES)


def measure_workers(section: Section, systems: Sequence[str] = WORKER_SYSTEMS, checkout: Path = HERE) -> None:
    """Adds a row for each kind and number of concurrent jobs, and two columns for each system."""
    peers = {DRAMATIQ: "Dramatiq", SAQ: "SAQ"}
    names = {each: OUR_WORKER if each == WORKERS else f"{peers[each]} {version(each)}" for each in systems}
    setups = [each for each in _worker_setups() if each.system in systems]
    with ExitStack() as stack:
        redis = stack.enter_context(Redis(replicated=False).running(1)) if {*peers} & {*systems} else ()
        ours = stack.enter_context(Mufakat(checkout).running(NODES)) if WORKERS in systems else ()
        for run, setup in enumerate(_alternating(setups, section.effort.rounds)):
            host, port = redis[0] if setup.system in peers else leader_first(ours, SEND)[0]
            url = f"{'redis' if setup.system in peers else 'http'}://{host}:{port}"
            jobs = max(2 * setup.concurrency, round(WORKER_BACKLOGS[setup.concurrency] * section.effort.seconds))
            command = _command("worker_client", json.dumps(setup), url, f"run{run}", jobs)
            seconds_max = STALL_SECONDS_MAX * max(1, section.effort.seconds)
            subprocess.run([*command, "send"], env=_environ(checkout), cwd=HERE, timeout=seconds_max, check=True)
            figures = _output([*command, "work"], checkout, seconds_max)
            row = f"{'`async`' if setup.is_async else 'threads'}, {setup.concurrency}"
            name = names[setup.system] + (f", prefetching {setup.prefetch:,}" if setup.prefetch else "")
            section.add(row, f"{name}, {PER_SECOND}", figures["per_second"])
            section.add(row, f"{name}, {CPU_US}", figures["cpu_us"])


def _worker_setups() -> Iterator[Setup]:
    for concurrency in WORKER_BACKLOGS:
        yield Setup(WORKERS, False, concurrency)
        yield Setup(DRAMATIQ, False, concurrency)
        yield Setup(DRAMATIQ, False, concurrency, DRAMATIQ_PREFETCH)
    for concurrency in WORKER_BACKLOGS:
        yield Setup(WORKERS, True, concurrency)
        yield Setup(SAQ, True, concurrency)


def measure_batches(section: Section, systems: Sequence[str] = BATCH_SYSTEMS, checkout: Path = HERE) -> None:
    """Adds a row for each worker, with the times until a batch and a single job have returned their results."""
    setups = [*(OUR_SETUPS if WORKERS in systems else ()), *(CELERY_SETUPS if CELERY in systems else ())]
    counts = MEMBERS, max(1, round(section.effort.seconds)), max(1, round(PACED_JOBS * section.effort.seconds))
    with ExitStack() as stack:
        redis = stack.enter_context(Redis(replicated=False).running(1)) if CELERY in systems else ()
        ours = stack.enter_context(Mufakat(checkout).running(NODES)) if WORKERS in systems else ()
        log = Path(stack.enter_context(TemporaryDirectory(prefix="mufakat-batches-"))) / "worker.log"
        for run, setup in enumerate(_alternating(setups, section.effort.rounds)):
            host, port = redis[0] if setup.pool else leader_first(ours, SEND)[0]
            url = f"{'redis' if setup.pool else 'http'}://{host}:{port}"
            command = _command("batch_client", json.dumps(setup), url, f"run{run}")
            with running([*command, "work"], log, _environ(checkout)):
                batch_ms, submit_ms = _output([*command, "ask", *map(str, counts)], checkout)
            name = f"Celery {version('celery')}, `{setup.pool}`" if setup.pool else OUR_WORKER
            section.add(f"{name}, {setup.concurrency} at a time", BATCH_MS, batch_ms)
            section.add(f"{name}, {setup.concurrency} at a time", SUBMIT_MS, submit_ms)


def compare_jobs(effort: Effort, systems: Sequence[str], base: Path, checkout: Path = HERE) -> str:
    """Alternates the nodes and libraries of two checkouts, with one queue. Returns a table of the paired runs."""
    checkouts, rows = {"before": base, "after": checkout}, []
    with Mufakat(base).running(NODES) as old, Mufakat(checkout).running(NODES) as new:
        for system in systems:
            runs: dict[str, list[dict[str, float]]] = {side: [] for side in checkouts}
            for side in _alternating([*checkouts], effort.rounds):
                url = url_of(system, leader_first(old if side == "before" else new, SEND)[0])
                runs[side].append(_run_jobs(url, Queues(f"{system}-"), effort.seconds, checkouts[side]))
            for column in runs["before"][0]:
                before, after = ([run[column] for run in each] for each in runs.values())
                ratios = [second / first for first, second in zip(before, after, strict=True)]
                rows.append([f"{system}, {column}", with_range(before), with_range(after), spread(ratios)])
    return table(["figure", *checkouts, "after / before"], rows)


def url_of(system: str, address: Address) -> str:
    scheme = {WORKERS: "http", CELERY_RABBITMQ: "amqp"}.get(system, "mufakat")
    mode = f"#{system}" if system in (CELERY_DEFAULTS, CELERY_PREFETCH) else ""
    return f"{scheme}://{address[0]}:{address[1]}{mode}"


def backlog_rate(times_s: Sequence[float]) -> float:
    """Returns the jobs per second after the warm-up."""
    measured_s = sorted(times_s)[BACKLOG_WARM_UP_JOBS:]
    return (len(measured_s) - 1) / (measured_s[-1] - measured_s[0])


def job_figures(*, sent_s: Sequence[float], started_s: Sequence[float], backlog: int) -> dict[str, float]:
    """Evaluates the times of all jobs of a run. The first `backlog` jobs were sent before the worker started."""
    waits_ms = [(started - sent) * 1000 for sent, started in zip(sent_s, started_s, strict=True)]
    paced_ms = waits_ms[backlog + PACED_WARM_UP_JOBS :]
    return {
        "sent per second": backlog_rate(sent_s[:backlog]),
        "handled per second": backlog_rate(started_s[:backlog]),
        "send to handler, median ms": median(paced_ms),
        "send to handler, p99 ms": quantiles(paced_ms, n=100, method="inclusive")[-1],
    }


@dataclass(frozen=True, slots=True)
class JobRun:
    """Starts the producers and the worker of one run, whose files are in `home`."""

    url: str
    queues: Queues
    home: Path
    checkout: Path = HERE

    @property
    def records(self) -> Path:
        return self.home / "records"

    def produce(self, role: str, first: int, end: int) -> list[float]:
        """Returns the time before each send."""
        sent_s: list[float] = _output(self._command(role, first, end), self.checkout)
        return sent_s

    @contextmanager
    def drained(self, backlog: int) -> Iterator[None]:
        """Starts the worker, and waits until it has handled the backlog. The worker runs until the context ends."""
        log = self.home / "worker.log"
        with running(self._command("work"), log, _environ(self.checkout)):
            try:
                wait_handled(self.records, backlog, pause_seconds=0.1)
                yield
            except (TimeoutError, subprocess.CalledProcessError) as error:
                error.add_note(f"The worker's log:\n{log.read_text()}")
                raise

    def _command(self, *arguments: object) -> list[str]:
        self.records.touch()
        return _command("job_client", self.url, json.dumps(self.queues), self.records, *arguments)


def _run_jobs(url: str, queues: Queues, seconds: float, checkout: Path) -> dict[str, float]:
    backlog = BACKLOG_WARM_UP_JOBS + max(2, round(BACKLOG_JOBS * seconds))
    jobs = backlog + PACED_WARM_UP_JOBS + max(2, round(PACED_JOBS * seconds))
    with TemporaryDirectory(prefix="mufakat-jobs-") as home:
        run = JobRun(url, queues, Path(home), checkout)
        sent_s = run.produce("send", 0, backlog)
        with run.drained(backlog):
            sent_s += run.produce("pace", backlog, jobs)
        figures = job_figures(sent_s=sent_s, started_s=read_starts(run.records, jobs), backlog=backlog)
    print("    " + "; ".join(f"{column}: {number(value)}" for column, value in figures.items()), flush=True)
    return figures


def _alternating[System](systems: Sequence[System], rounds: int) -> Iterator[System]:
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


def _output(command: Sequence[str], checkout: Path, seconds_max: float | None = None) -> Any:
    return json.loads(subprocess.check_output(command, env=_environ(checkout), cwd=HERE, timeout=seconds_max))
