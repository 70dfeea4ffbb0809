"""Measures workers with `processes`: their gain from a second processor, and empty jobs beside Celery's `prefork`.

    python -m bench.python.processes [--rounds 5] [--seconds 3]

Mufakat has three nodes. Celery has one Redis that syncs each write. Each worker handles a backlog.
"""

import argparse
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.formats import spread, table, with_range
from bench.program import parse_comparison, run_program
from bench.python.job_client import CONCURRENCY, Queues
from bench.python.records import read_starts
from bench.results import Effort
from bench.sections.python import BACKLOG_JOBS, NODES, JobRun
from bench.systems import SEND
from bench.systems.mufakat import Mufakat, leader_first
from bench.systems.redis import Redis

#: A computing job adds this many numbers, which takes about 50 ms.
ADDITIONS = 3_000_000
#: Computing jobs for each second of a run.
COMPUTING_JOBS = 30
#: The children start during the first part of a backlog, which is not measured.
WARM_UP_SHARE = 0.4
ONE, TWO = "computing jobs, one process", "computing jobs, two processes"
EMPTY, CELERY, CELERY_DEFAULTS = "empty jobs", "Celery with `task_acks_late`", "Celery with its defaults"
RATIOS = ((TWO, ONE), (EMPTY, CELERY), (EMPTY, CELERY_DEFAULTS))


def rate_of(url: str, queue: str, jobs: int, checkout: Path) -> float:
    with TemporaryDirectory(prefix="mufakat-processes-") as home:
        run = JobRun(url, Queues(queue), Path(home), checkout)
        run.produce("send", 0, jobs)
        with run.drained(jobs):
            times_s = sorted(read_starts(run.records, jobs))[round(jobs * WARM_UP_SHARE) :]
    return (len(times_s) - 1) / (times_s[-1] - times_s[0])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.python.processes", description=__doc__.splitlines()[0])
    options = parse_comparison(parser, Effort().seconds)
    computing, empty = (max(4, round(each * options.seconds)) for each in (COMPUTING_JOBS, 2 * BACKLOG_JOBS))
    rates: dict[str, list[float]] = defaultdict(list)
    with Redis(replicated=False).running(1) as redis, Mufakat(options.checkout).running(NODES) as nodes:
        ours, theirs = "http://{}:{}".format(*leader_first(nodes, SEND)[0]), "redis://{}:{}".format(*redis[0])
        runs = [
            (ONE, f"{ours}#1,{ADDITIONS}", computing),
            (TWO, f"{ours}#2,{ADDITIONS}", computing),
            (EMPTY, f"{ours}#{CONCURRENCY},0", empty),
            (CELERY, theirs, empty),
            (CELERY_DEFAULTS, f"{theirs}#defaults", empty),
        ]
        for each in range(options.rounds):
            for number, (name, url, jobs) in enumerate(runs[::-1] if each % 2 else runs):
                print(f"  run {each + 1} of {options.rounds}: {name}", flush=True)
                rates[name].append(rate_of(url, f"run{each}-{number}-", jobs, options.checkout))
    rows = [[f"{name}, per second", with_range(each)] for name, each in rates.items()]
    rows += [[f"{a} / {b}", spread([x / y for x, y in zip(rates[a], rates[b], strict=True)])] for a, b in RATIOS]
    print(f"\n{table(['figure', 'median (range)'], rows)}\n")
    return 0


if __name__ == "__main__":
    run_program(main)
