"""Runs locks, queues and a full cache through all protocols for an hour, with a fault every minute."""

import argparse
import json
import random
import shutil
import traceback
from pathlib import Path

import uvloop

from bench.nodes import Nodes
from bench.program import run_program
from tests.chaos.checkers import Verdict
from tests.chaos.faults import Faults, faulty_nodes
from tests.chaos.soak import chart
from tests.chaos.soak.resources import FULL_SECONDS
from tests.chaos.soak.run import SAMPLE_SECONDS, Soak
from tests.chaos.workload import CLIENTS

FIRST_PORT = 13_340
REDIS_PORTS = (13_350, 13_351, 13_352)
SETTINGS = {
    "MUFAKAT_ALLOW_PARTITIONS": "true",
    "MUFAKAT_BOOTSTRAP": "all",
    "MUFAKAT_REPLACE_EMPTY": "true",
    # The programs read too slowly for the default. With this value, nodes both enter and leave the sharers.
    "MUFAKAT_CACHE_SHARING_READS_MIN": "20",
    # With the default sizes, the log of the locks would not even fill its first file in an hour.
    "MUFAKAT_SNAPSHOT_ENTRIES": "10000",
    "MUFAKAT_SNAPSHOT_BYTES": str(32 << 20),
    "MUFAKAT_LOG_RETAINED_BYTES_MAX": str(2 << 20),
    "MUFAKAT_WAL_SEGMENT_BYTES": str(2 << 20),
}


def save(soak: Soak, nodes: Nodes, folder: Path) -> None:
    for node_id in nodes.ids:
        shutil.copy(nodes.home / f"{node_id}.log", folder)
    (folder / "samples.json").write_text(json.dumps({"samples": soak.samples, "faults": soak.faults.done}))
    if soak.samples:
        chart.draw(soak.samples, soak.faults.done, folder / "soak.png")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.soak", description=__doc__)
    parser.add_argument("--seconds", type=int, default=FULL_SECONDS, help="default: %(default)s")
    parser.add_argument("--only", choices=CLIENTS, help="default: all protocols")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--output", type=Path, default=Path("build/soak"), help="default: %(default)s")
    options = parser.parse_args()
    if options.seconds < SAMPLE_SECONDS:
        parser.error(f"--seconds must be at least {SAMPLE_SECONDS}")
    options.output.mkdir(parents=True, exist_ok=True)
    print(f"Seed {options.seed}, {options.seconds} s.", flush=True)
    with faulty_nodes(FIRST_PORT, REDIS_PORTS, **SETTINGS) as (nodes, networks):
        redis = [(host, port) for (host, _), port in zip(nodes.addresses, REDIS_PORTS, strict=True)]
        names = [options.only] if options.only else CLIENTS
        addresses = {name: redis if name == "redis" else nodes.addresses for name in names}
        faults = Faults(nodes, networks, random.Random(options.seed))
        soak = Soak(nodes, faults, addresses, options.seconds, options.seed)
        try:
            verdicts = uvloop.run(soak.run())
        except Exception:
            # A violation or a failed recovery ends the run. The report must still list the findings so far.
            traceback.print_exc()
            verdicts = [Verdict(False, "the run ended early; see the error above")]
        finally:
            save(soak, nodes, options.output)
    print(faults.sentence())
    status = soak.workload.report(verdicts)
    print(f"The chart and the logs of the nodes are in {options.output}.")
    return status


if __name__ == "__main__":
    run_program(main)
