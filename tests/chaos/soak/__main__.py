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
from tests.chaos.soak import chart, leaks, probe
from tests.chaos.soak.resources import FULL_SECONDS, PERIOD_SECONDS
from tests.chaos.soak.run import SAMPLE_SECONDS, Soak
from tests.chaos.soak.settings import SETTINGS
from tests.chaos.workload import CLIENTS

FIRST_PORT = 13_340
REDIS_PORTS = (13_350, 13_351, 13_352)


def save(soak: Soak, nodes: Nodes, folder: Path) -> None:
    for node_id in nodes.ids:
        shutil.copy(nodes.home / f"{node_id}.log", folder)
    results = {"samples": soak.samples, "heaps": soak.heaps, "faults": soak.faults.done}
    (folder / "samples.json").write_text(json.dumps(results))
    if soak.samples:
        chart.draw(soak.samples, soak.heaps, soak.faults.done, folder / "soak.png")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.soak", description=__doc__)
    parser.add_argument("--seconds", type=int, default=FULL_SECONDS, help="default: %(default)s")
    parser.add_argument("--only", choices=CLIENTS, help="default: all protocols")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--output", type=Path, default=Path("build/soak"), help="default: %(default)s")
    parser.add_argument(
        "--leak", type=float, default=0, metavar="MIB", help="plant a leak of this size in each period"
    )
    options = parser.parse_args()
    if options.seconds < SAMPLE_SECONDS:
        parser.error(f"--seconds must be at least {SAMPLE_SECONDS}")
    options.output.mkdir(parents=True, exist_ok=True)
    print(f"Seed {options.seed}, {options.seconds} s.", flush=True)
    wrapper = (probe.__file__, str(options.output.resolve()), str(options.leak * leaks.MIB / PERIOD_SECONDS))
    with faulty_nodes(FIRST_PORT, REDIS_PORTS, wrapper, **SETTINGS) as (nodes, networks):
        redis = [(host, port) for (host, _), port in zip(nodes.addresses, REDIS_PORTS, strict=True)]
        names = [options.only] if options.only else CLIENTS
        addresses = {name: redis if name == "redis" else nodes.addresses for name in names}
        faults = Faults(nodes, networks, random.Random(options.seed))
        soak = Soak(nodes, faults, addresses, options.seconds, options.seed, options.output)
        try:
            verdicts = uvloop.run(soak.run())
        except Exception:
            # A violation or a failed recovery ends the run. The report must still list the findings so far.
            traceback.print_exc()
            verdicts = [Verdict(False, "the run ended early; see the error above")]
        finally:
            save(soak, nodes, options.output)
    print(f"The memory of node1 at the end of each period, in MiB:\n{leaks.table(soak.heaps)}")
    print(faults.sentence())
    status = soak.workload.report(verdicts)
    print(f"The chart and the logs of the nodes are in {options.output}.")
    return status


if __name__ == "__main__":
    run_program(main)
