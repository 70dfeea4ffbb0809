"""Measures the memory overhead of a lock, a queued message and a cache key.

    python -m bench.costs.memory [--objects N]            (`make bench-memory`)

Each state machine is filled through its commands in a separate process. The overhead is the growth of resident
memory per object, minus the client's data. The client's data is the key and owner of a lock, the payload of a
message, or the key and value of a cache line.
"""

import argparse
import gc
import os
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from multiprocessing import get_context
from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.queue.replicated.model.commands import Enqueue

OBJECTS = 200_000
SIZE_BYTES = 100
#: Design target for the overhead per object, in bytes.
OVERHEAD_MAX = 600
#: Objects created before the measurement, to exclude one-time allocations.
WARM_UP = 1_000

WHAT = {
    "lock": "lock (key and owner of 36 bytes together)",
    "queue": f"queued message of {SIZE_BYTES} bytes",
    "cache": f"cache key of {SIZE_BYTES} bytes (value of 10)",
}


def commands(group: str, count: int) -> Iterator[tuple[object, int]]:
    """Yields commands that each create one object, together with the size of the client's data in bytes."""
    for number in range(count):
        if group == "lock":
            key, owner = f"key-{number:014}", f"owner-{number:012}"
            yield Acquire(key, owner, node="node1"), len(key) + len(owner)
        elif group == "queue":
            yield Enqueue("default", b"x" * SIZE_BYTES), SIZE_BYTES
        else:
            key = f"{number:0{SIZE_BYTES}}"
            yield Put(key, b"1234567890", "node1"), SIZE_BYTES + 10


def resident_bytes(process: int | str = "self") -> int:
    pages = int(Path(f"/proc/{process}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def measure(group: str, count: int) -> float:
    """Returns the overhead per object in bytes."""
    machine = ReplicatedMachine(SERVICES[group].machine)
    own = before = 0
    for number, (command, size) in enumerate(commands(group, WARM_UP + count)):
        if number == WARM_UP:
            gc.collect()
            before = resident_bytes()
        # Encode the command like a real log entry, so that the state machine shares no strings with this program.
        answer = machine.apply(ApplyContext(number + 1, 1_000 + number), bytes(encode_command(command)))
        assert unpack(pack(answer)).get("ok"), answer
        own += size if number >= WARM_UP else 0
    gc.collect()
    return (resident_bytes() - before - own) / count


def in_new_processes(function: Callable[..., float], calls: Iterable[Iterable[object]]) -> list[float]:
    """Runs each call in its own process. A used process would reuse freed memory, so items would seem smaller."""
    with get_context("spawn").Pool(maxtasksperchild=1) as pool:
        return pool.starmap(function, calls, chunksize=1)


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    arguments.add_argument("--objects", type=int, default=OBJECTS)
    arguments.add_argument("--group", choices=list(WHAT), help="measure only this group, in this process")
    given = arguments.parse_args()
    if given.group:
        overhead = measure(given.group, given.objects)
        print(f"{WHAT[given.group]:46}: {overhead:4.0f} bytes of overhead (target: under {OVERHEAD_MAX})", flush=True)
        return 0 if overhead < OVERHEAD_MAX else 1
    arguments_of = [sys.executable, "-m", "bench.costs.memory", "--objects", str(given.objects), "--group"]
    return max(subprocess.run([*arguments_of, group], check=False).returncode for group in WHAT)


if __name__ == "__main__":
    sys.exit(main())
