"""Runs generated Lua scripts in child processes, and fails if a script ends its process."""

import argparse
import sys
from collections import Counter

from .generator import generate
from .process import Crash, run_in_child

SCRIPTS_PER_PROCESS = 2000


def outcome_of(reply: str) -> str:
    return "aborted" if "was aborted" in reply else "failed" if reply.startswith("-") else "finished"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scripts", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first script")
    options = parser.parse_args()
    outcomes: Counter[str] = Counter()
    end = options.seed + options.scripts
    for first in range(options.seed, end, SCRIPTS_PER_PROCESS):
        seeds = range(first, min(first + SCRIPTS_PER_PROCESS, end))
        try:
            outcomes.update(map(outcome_of, run_in_child([generate(seed) for seed in seeds])))
        except Crash as crash:
            sys.exit(f"{crash}\nTo repeat: make fuzz-lua SEED={first} SCRIPTS={len(seeds)}")
        print(f"{outcomes.total()} scripts ended no process: {dict(sorted(outcomes.items()))}", flush=True)


if __name__ == "__main__":
    main()
