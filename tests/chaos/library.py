"""Runs clients of the Python library while nodes are killed, stopped, frozen and partitioned.

    python -m tests.chaos.library [--seconds 120] [--seed n]            (`make chaos-library`)

Three real nodes host all three services. Twenty programs, each with its own client, take locks, send and consume
messages, and increment cache counters. The run checks these invariants:

- While `Held.safe` returns True for a lock, no program has worked under a higher fencing token.
- Every sent message is consumed, and every acknowledged increment is counted exactly once.
- A read of a counter includes all increments that were acknowledged before the read.
- Every call ends within its timeout, with a result or an exception of the library.
- The cluster recovers from each fault.
"""

import argparse
import random
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import product

import mufakat
from bench.users import Address
from mufakat_server.common.system.runtime import run
from tests.chaos.faults import Fault, Faults, faulty_nodes, shuffled_rounds
from tests.chaos.protocols import Subscriber
from tests.chaos.workload import Workload

FIRST_PORT = 13_320
#: The pauses are short, so that each fault interrupts calls of each kind.
PROGRAMS = 5 * (
    ("lock", "lock", 0.01),
    ("send", "send_one", 0.01),
    ("receive", "subscribe", 0.01),
    ("increment", "read_and_increment", 0.01),
)
DRAIN_SECONDS_MAX = 60.0
#: A freeze and a partition last longer than a lease plus an election.
FAULT_SECONDS = {"kill": 1.5, "freeze": 2.0, "partition": 2.0, "restart": 1.0}
CALM_SECONDS = 2.5


def schedule(seconds: float, can_cut: bool, chance: random.Random) -> Iterator[Fault]:
    """Each kind of fault hits leaders and followers equally often."""
    kinds = [kind for kind in FAULT_SECONDS if kind != "partition" or can_cut]
    faults = shuffled_rounds([*product(kinds, (True, False))], chance)
    at_s = CALM_SECONDS
    while at_s < seconds - CALM_SECONDS:
        kind, on_leader = next(faults)
        yield Fault(kind, at_s, FAULT_SECONDS[kind], on_leader)
        at_s += FAULT_SECONDS[kind] + CALM_SECONDS


async def campaign(addresses: Sequence[Address], faults: Faults, seconds: float, seed: int) -> int:
    workload = Workload({"library": addresses}, seed, programs=PROGRAMS, clients={"library": Subscriber})
    planned = schedule(seconds, faults.can_cut, random.Random(seed))
    async with mufakat.connect(["http://{}:{}".format(*each) for each in addresses], timeout=30) as client:
        verdicts = await workload.run(client, faults.run(planned, seconds), DRAIN_SECONDS_MAX)
    print(faults.sentence())
    return workload.report(verdicts)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.library")
    parser.add_argument("--seconds", type=float, default=120.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args(arguments)
    print(f"seed {options.seed}, {options.seconds:.0f} s", flush=True)
    with faulty_nodes(FIRST_PORT) as (nodes, networks):
        faults = Faults(nodes, networks, random.Random(options.seed))
        return run(campaign(nodes.addresses, faults, options.seconds, options.seed))


if __name__ == "__main__":
    sys.exit(main())
