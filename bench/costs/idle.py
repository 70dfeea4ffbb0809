"""Measures the CPU and memory use of idle nodes.

    python -m bench.costs.idle [--seconds 10]            (`make bench-idle`)

The first run has nine nodes with one service each, like `make up`. The second run has three nodes with all
services. Both topologies have nine replicas.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.cpu_time import listeners, seconds_used
from bench.steal_time import StolenTime
from bench.systems.mufakat import GROUPS, Mufakat
from bench.users import Address

#: Time for the nodes to finish their one-time startup messages.
SETTLED_SECONDS = 5.0
#: Targets: the fraction of one CPU for all nodes together, and the memory of each node.
PROCESSOR_SHARE_MAX = 0.10
RESIDENT_BYTES_MAX = 60 << 20


@contextmanager
def separated() -> Iterator[tuple[Address, ...]]:
    with ExitStack() as stack:
        groups = sorted(set(GROUPS.values()))
        yield tuple(each for group in groups for each in stack.enter_context(Mufakat(groups=(group,)).running(3)))


def resident_bytes(process: int) -> int:
    status = Path(f"/proc/{process}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) << 10


def measure(name: str, addresses: Sequence[Address], seconds: float) -> bool:
    """Prints the CPU and memory use of the nodes. Returns True if both meet their targets."""
    processes = listeners(addresses)
    time.sleep(SETTLED_SECONDS)
    used = seconds_used(processes)
    time.sleep(seconds)
    share = (seconds_used(processes) - used) / seconds
    resident = [resident_bytes(process) for process in processes]
    print(
        f"{name}: {share:.1%} of one processor together (target: under {PROCESSOR_SHARE_MAX:.0%}), "
        f"{statistics.median(resident) / 2**20:.0f} MiB each (target: under {RESIDENT_BYTES_MAX >> 20})"
    )
    return share < PROCESSOR_SHARE_MAX and max(resident) < RESIDENT_BYTES_MAX


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=10.0)
    options = parser.parse_args()
    stolen = StolenTime()
    with separated() as nodes:
        is_little = measure("nine nodes with one service each", nodes, options.seconds)
    with Mufakat().running(3) as nodes:
        is_little = measure("three nodes with all services", nodes, options.seconds) and is_little
    print(stolen.sentence())
    return 0 if is_little else 1


if __name__ == "__main__":
    sys.exit(main())
