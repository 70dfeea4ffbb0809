"""Compares a worker of many queues with a worker of one queue, and checks that a backlog delays no other queue."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import aclosing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import mufakat
from bench import http
from bench.formats import number, spread, table, with_range
from bench.python.job_client import CONCURRENCY, Queues, payload_of
from bench.python.records import read_starts
from bench.sections.python import BACKLOG_WARM_UP_JOBS, CELERY, NODES, WORKERS, JobRun, backlog_rate, url_of
from bench.systems import SEND
from bench.systems.mufakat import Mufakat, leader_first
from bench.users import Address

#: The jobs and the queues of each system. Celery gets fewer jobs, because its producer sends them one by one.
SIZES = {WORKERS: (20_000, 5_000), CELERY: (5_000, 500)}
BACKLOG_JOBS = 100_000
#: Concurrent requests that fill the queues.
FILLS_MAX = 250
#: The last acknowledgements arrive within the first time. Requests are then counted for the second.
SETTLE_SECONDS, IDLE_SECONDS = 1.0, 5.0


def measure(scale: float, rounds: int) -> None:
    rows = []
    for system, sizes in SIZES.items():
        jobs, width = (max(2, round(size * scale)) for size in sizes)
        name = "our worker" if system == WORKERS else "Celery"
        cases = {"1 queue": Queues("jobs-"), f"a list of {width:,} queues": Queues("jobs-", width)}
        if system == WORKERS:
            cases[f"a prefix of {width:,} queues"] = Queues("jobs-", width, by_prefix=True)
        runs: dict[str, list[tuple[float, float]]] = {case: [] for case in cases}
        for each in range(rounds):
            for case in reversed(cases) if each % 2 else cases:
                print(f"Run {each + 1} of {rounds}: {name} drains {jobs:,} jobs from {case}.", flush=True)
                runs[case].append(_drain(system, cases[case], BACKLOG_WARM_UP_JOBS + jobs))
        for case, results in runs.items():
            rates, idle = zip(*results, strict=True)
            ratios = [rate / single for rate, (single, _) in zip(rates, runs["1 queue"], strict=True)]
            rows.append([f"{name}, {case}", with_range(rates), spread(ratios), number(max(idle))])
    print(table(["worker", "jobs per second", "ratio to 1 queue", f"requests in {IDLE_SECONDS:g} idle s"], rows))
    backlog = max(BACKLOG_WARM_UP_JOBS * 10, round(BACKLOG_JOBS * scale))
    with _cluster() as addresses:
        for case, count in asyncio.run(_overtaking(url_of(WORKERS, addresses[0]), backlog)).items():
            print(
                f"With {case} and a backlog of {backlog:,}, a job of another queue arrives after {count} deliveries. "
                f"The consumer holds up to {CONCURRENCY}."
            )


@contextmanager
def _cluster() -> Iterator[Sequence[Address]]:
    with Mufakat().running(NODES) as addresses:
        yield leader_first(addresses, SEND)


def _drain(system: str, queues: Queues, jobs: int) -> tuple[float, float]:
    """Returns the jobs per second, and the requests of the worker once it is idle."""
    with _cluster() as addresses, TemporaryDirectory(prefix="mufakat-jobs-") as home:
        run = JobRun(url_of(system, addresses[0]), queues, Path(home))
        if system == WORKERS:
            asyncio.run(_fill(run.url, queues.names, jobs))
        else:
            run.produce("send", 0, jobs)
        with run.drained(jobs):
            time.sleep(SETTLE_SECONDS)
            before = _requests(addresses)
            time.sleep(IDLE_SECONDS)
            idle = _requests(addresses) - before
        return backlog_rate(read_starts(run.records, jobs)), idle


async def _fill(url: str, names: Sequence[str], jobs: int) -> None:
    async def send(index: int) -> None:
        await client.queue(names[index]).send_many(map(payload_of, range(index, jobs, len(names))))

    async with mufakat.connect(url) as client:
        for first in range(0, len(names), FILLS_MAX):
            await asyncio.gather(*map(send, range(len(names))[first : first + FILLS_MAX]))


def _requests(addresses: Sequence[Address]) -> float:
    """Returns the requests that the three services have answered. Pings of a connection are not requests."""
    starts = tuple(f'mufakat_requests_total{{operation="{service}.' for service in ("queue", "cache", "lock"))
    lines = (line for address in addresses for line in http.fetch(address, "/metrics").decode().splitlines())
    total = sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(starts))
    assert total, "the metrics count the requests of the drain"
    return total


async def _overtaking(url: str, backlog: int) -> dict[str, int]:
    """Counts the deliveries from the backlog between the end of another queue's send and its job."""
    busy, other = names = Queues("jobs-", 2).names
    await _fill(url, [busy], backlog)
    counts = {}
    async with mufakat.connect(url) as client:
        for case, queues in {"a list": client.queues(names), "a prefix": client.queues(prefix="jobs-")}.items():
            count = -BACKLOG_WARM_UP_JOBS
            async with aclosing(queues.consume(concurrency=CONCURRENCY)) as messages:
                async for message in messages:
                    await message.ack()
                    if message.queue == other:
                        break
                    if not (count := count + 1):
                        await client.queue(other).send("")
            counts[case] = count
    return counts
