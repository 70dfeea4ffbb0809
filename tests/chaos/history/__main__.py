"""Records the operations of clients on three nodes under faults, and checks them with Porcupine."""

import argparse
import random
import sys
import time
from pathlib import Path

from bench.program import interrupt_on_signals
from tests.chaos.history import porcupine, selftest
from tests.chaos.history.run import GROUPS, Goal, record
from tests.chaos.history.schedule import mixed_faults
from tests.chaos.soak.schedule import KINDS
from tests.chaos.workload import LABELS

FOLDER = Path("build/history")
FULL = Goal(successes=200_000, faults=50)
#: These models check the grants and the deliveries a second time, across all locks and all queues.
ACROSS_NAMES = ("tokens", "receipts")


def check(checker: Path, goal: Goal, seed: int) -> int:
    length = f"{goal.seconds} s" if goal.seconds else f"{goal.successes:,} operations and {goal.faults} faults"
    print(f"Seed {seed}. The clients run for at least {length}.", flush=True)
    run = record(FOLDER / "run", mixed_faults(KINDS, random.Random(seed)), goal, seed)
    print(f"Porcupine checks {run.file}.", flush=True)
    began_s = time.monotonic()
    decisions = porcupine.decide(checker, run.file)
    verdicts = [porcupine.verdict_of(model, decisions) for model in (*GROUPS, *ACROSS_NAMES)]
    verdicts += run.sharing.verdicts(is_full=len(run.faults.done) >= FULL.faults)
    print(run.faults.sentence())
    for passed, text in verdicts:
        print(f"{LABELS[passed]:8}{text}")
    if any(each.passed is False for each in verdicts):
        print(f"The check has failed. The operations and the logs of the nodes are in {run.file.parent}.")
        return 1
    counted = [each for each in decisions if each.model in GROUPS]
    operations, unknown = sum(each.operations for each in counted), sum(each.unknown for each in counted)
    print(
        f"Porcupine has accepted {operations:,} operations ({unknown:,} of unknown outcome) "
        f"under {len(run.faults.done)} faults. It took {time.monotonic() - began_s:.0f} s to decide."
    )
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.history", description=__doc__)
    parser.add_argument("--seconds", type=int, help="default: until there are enough operations and faults")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--selftest", action="store_true", help="plant three bugs, which Porcupine must find")
    options = parser.parse_args()
    if options.seconds is not None and options.seconds < 1:
        parser.error("--seconds must be at least 1")
    interrupt_on_signals()
    try:
        checker = porcupine.build(FOLDER)
        if options.selftest:
            return selftest.check(checker, FOLDER / "selftest", options.seed)
        return check(checker, Goal(seconds=options.seconds) if options.seconds else FULL, options.seed)
    except porcupine.NoChecker as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
