"""Runs three nodes by host name while addresses move, lookups fail, large packets are lost and nodes are killed.

Porcupine must accept the history, and no acknowledged message may be lost. Needs root, iproute2, nftables and Go.
"""

import argparse
import random
import shutil
import sys
from pathlib import Path

from bench.faults.namespaces import NoNamespaces
from bench.program import interrupt_on_signals
from tests.chaos.history import porcupine
from tests.chaos.network.run import FULL_SECONDS, record

FOLDER = Path("build/network")
MODELS = ("lock", "queue", "cache", "tokens", "receipts")


def check(seconds: int, seed: int, *, is_light: bool) -> int:
    file = FOLDER / "run" / "operations.jsonl"
    shutil.rmtree(file.parent, ignore_errors=True)
    file.parent.mkdir(parents=True)
    # The build may need the host's network, which `record` leaves for good.
    checker = porcupine.build(FOLDER)
    print(f"Seed {seed}. The clients run for at least {seconds} s. The logs go to {file.parent}.", flush=True)
    workload, verdicts = record(file, seconds, seed, is_light=is_light)
    print(f"Porcupine checks {file}.", flush=True)
    decisions = porcupine.decide(checker, file)
    return workload.report([*verdicts, *(porcupine.verdict_of(model, decisions) for model in MODELS)])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.network", description=__doc__)
    parser.add_argument("--seconds", type=int, default=FULL_SECONDS, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--light", action="store_true", help="run a third of the programs, for a busy host")
    options = parser.parse_args()
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    interrupt_on_signals()
    try:
        return check(options.seconds, options.seed, is_light=options.light)
    except (porcupine.NoChecker, NoNamespaces) as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
