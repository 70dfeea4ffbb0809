"""Measures a few rows of `make bench-redis`."""

from functools import partial

from bench.redis_benchmark import BULLMQ, LOADS, Row, measure_row, prepare_jobs, prepare_load, running_servers
from bench.results import Section
from bench.systems import bullmq

#: Without pipelines, `redis-benchmark` itself limits the rate of reads on two processors.
_COMMANDS = ("`SET`", "`SET`, pipelines of 16", "`GET`, pipelines of 16", "`EVAL` that increments one key")


def measure(section: Section) -> None:
    effort = section.effort
    bullmq.install()
    rows = [Row(name, partial(prepare_load, LOADS[name], effort.seconds)) for name in _COMMANDS]
    rows.append(Row(BULLMQ, partial(prepare_jobs, effort.jobs)))
    with running_servers(rows) as servers:
        for row in rows:
            print(f"  {row.name}", flush=True)
            for server, rates in measure_row(row, servers, effort.rounds).items():
                section.add(row.name, server.name, *rates)
