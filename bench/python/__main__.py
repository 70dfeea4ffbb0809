"""Compares our library with redis-py, and our workers with Celery, Dramatiq and SAQ, and prints the tables.

    python -m bench.python [--only jobs] [--system celery] [--checkout PATH] [--rounds 5]      (`make bench-python`)
    python -m bench.python --base COMMIT [--system celery]      (paired runs of jobs, with one queue)

`make bench` with `ONLY=library`, `jobs`, `workers` or `batches` also stores the results for the docs.
"""

import argparse
from collections.abc import Callable
from functools import partial

from bench.checkout import temporary_worktree
from bench.program import parse_comparison, run_program
from bench.report.tables import BLOCKS
from bench.results import Effort, new_section
from bench.sections.python import (
    BATCH_SYSTEMS,
    CLIENTS,
    JOB_SYSTEMS,
    OUR_SYSTEMS,
    WIDTHS,
    WORKER_SYSTEMS,
    compare_jobs,
    measure_batches,
    measure_jobs,
    measure_library,
    measure_workers,
)

TABLES = {"library": CLIENTS, "jobs": JOB_SYSTEMS, "workers": WORKER_SYSTEMS, "batches": BATCH_SYSTEMS}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.python", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=TABLES, help="measure only this table")
    parser.add_argument(
        "--system",
        choices=[*dict.fromkeys((*CLIENTS, *JOB_SYSTEMS, *WORKER_SYSTEMS))],
        help="measure only this system",
    )
    parser.add_argument("--queues", type=int, nargs="+", default=WIDTHS, help="queues of a worker [%(default)s]")
    parser.add_argument("--base", help="compare the jobs of one queue with this commit, in paired runs")
    options = parse_comparison(parser, Effort().seconds)
    effort = Effort(rounds=options.rounds, seconds=options.seconds)
    if min(options.queues) < 1:
        parser.error("all numbers must be above 0")
    if options.only and options.system not in (None, *TABLES[options.only]):
        parser.error(f"the systems of {options.only} are {', '.join(TABLES[options.only])}")
    if options.base:
        chosen = [system for system in OUR_SYSTEMS if options.system in (None, system)]
        if not chosen or options.only not in (None, "jobs"):
            parser.error(f"--base compares only the jobs of {', '.join(OUR_SYSTEMS)}")
        with temporary_worktree(options.base) as base:
            print(f"\n{compare_jobs(effort, chosen, base, options.checkout)}\n")
        return 0
    measures: dict[str, Callable[..., None]] = {
        "library": measure_library,
        "jobs": partial(measure_jobs, widths=options.queues),
        "workers": measure_workers,
        "batches": measure_batches,
    }
    for name, systems in TABLES.items():
        chosen = [system for system in systems if options.system in (None, system)]
        if chosen and options.only in (None, name):
            print(f"Measuring {name} with the code in {options.checkout}", flush=True)
            section = new_section(effort)
            measures[name](section, chosen, options.checkout)
            print(f"\n{BLOCKS[name]({name: section})}\n", flush=True)
    return 0


if __name__ == "__main__":
    run_program(main)
