"""Kills, freezes, stops and restarts each node while the standard clients of four languages work.

    python -m tests.chaos.clients [--only TEXT] [--fault NAME]        (`make chaos-clients ONLY=TEXT FAULT=NAME`)

The program prints a table with the longest pause of each client. The exit code is 0 if no pause is too long, no
acknowledged write is lost, and no orderly stop makes a client repeat a write.
"""

import argparse
import shutil
import sys
import tempfile
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path

import pytest

from bench.program import interrupt_on_signals
from tests.chaos.clients import redis_clients, sqs_clients
from tests.chaos.clients.campaign import FAULTS, PAUSE_SECONDS_MAX, Result, measure
from tests.cluster.tools import running_cluster, wait_raised

#: The clients that run together, and the function that starts them. More would overload two processors.
BATCHES = (
    (redis_clients.NAMES, redis_clients.redis_clients),
    (sqs_clients.NAMES[:4], sqs_clients.sqs_clients),
    (sqs_clients.NAMES[4:], sqs_clients.sqs_clients),
)


def cell(result: Result) -> str:
    errors = len(result.errors)
    counts = {"error" if errors == 1 else "errors": errors, "lost": result.lost, "twice": result.repeated}
    parts = [f"{result.pause_s:.1f} s", *(f"{count} {what}" for what, count in counts.items() if count)]
    return ", ".join(parts) + ("" if result.is_good else " FAILED")


def table(results: Sequence[Result]) -> str:
    """Returns a Markdown table with a row for each client and a column for each fault."""
    clients = list(dict.fromkeys(result.client for result in results))
    ordered = sorted(results, key=lambda result: clients.index(result.client))
    rows = [["client", *dict.fromkeys(result.fault for result in results)]]
    rows += [[client, *map(cell, found)] for client, found in groupby(ordered, key=lambda result: result.client)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths, strict=False))} |" for row in rows)


def run(folder: Path, only: str, faults: Sequence[str]) -> list[Result]:
    results: list[Result] = []
    for number, (all_names, start) in enumerate(BATCHES):
        names = [name for name in all_names if only.lower() in name.lower()]
        if not names:
            continue
        print(f"Building and starting: {'; '.join(names)}.", flush=True)
        with running_cluster(folder / f"cluster{number}") as cluster:
            for port in cluster.ports():
                wait_raised(port)
            with start(cluster, folder / f"clients{number}", names) as clients:
                for fault in faults:
                    print(f"  {fault}: each node in turn", flush=True)
                    results += measure(cluster, clients, fault)
    return results


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.clients")
    parser.add_argument("--only", default="", help="run only the clients whose name contains this text")
    parser.add_argument("--fault", choices=FAULTS, help="apply only this fault")
    options = parser.parse_args()
    known = [name for names, _ in BATCHES for name in names]
    if not any(options.only.lower() in name.lower() for name in known):
        parser.error(f"no client matches {options.only!r}; the clients are: {'; '.join(known)}")
    interrupt_on_signals()
    folder = Path(tempfile.mkdtemp(prefix="mufakat-clients-"))
    print(f"The logs are in {folder}.", flush=True)
    try:
        results = run(folder, options.only, [options.fault] if options.fault else list(FAULTS))
    except (KeyboardInterrupt, pytest.skip.Exception) as reason:
        # The helpers are shared with the tests. They call `pytest.skip` if a compiler, package or proxy is missing.
        shutil.rmtree(folder)
        print(f"Not finished: {str(reason) or 'interrupted'}.", file=sys.stderr)
        return 130 if isinstance(reason, KeyboardInterrupt) else 2
    print(f"\nThe longest time without an answer (at most {PAUSE_SECONDS_MAX:g} s):\n\n{table(results)}")
    for result in results:
        if result.errors:
            print(f"{result.client}, {result.fault}, first error: {result.errors[0][:200]}")
    if not all(result.is_good for result in results):
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
