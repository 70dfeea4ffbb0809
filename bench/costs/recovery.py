"""Measures how long a node takes to read, verify and apply a log of 200,000 entries at startup.

    python -m bench.costs.recovery [--entries N]            (`make bench-recovery`)

Each entry enqueues one message of 100 bytes, and there is no snapshot. One node writes the log to a real disk. A
new node then opens the same folder and is timed until it has applied the last entry.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

from bench.costs.replica import open_replica, wait_for, wait_leading
from mufakat_server.common.runtime import freeze_garbage, run
from mufakat_server.raft.storage.recovery import gc_paused
from mufakat_server.services.queue.replicated.commands import Enqueue
from mufakat_server.services.replicated.envelope import encode_command

ENTRIES = 200_000
#: Concurrent proposals while the log is written.
AT_ONCE = 5_000
PAYLOAD_BYTES = 100
#: Design target.
SECONDS_MAX = 3.0


async def write(directory: Path, entries: int) -> None:
    node = open_replica(directory)
    node.start()
    await wait_leading(node)
    command = encode_command(Enqueue("default", b"x" * PAYLOAD_BYTES))
    for done in range(0, entries, AT_ONCE):
        await asyncio.gather(*(node.propose(command) for _ in range(min(AT_ONCE, entries - done))))
    await node.stop()


async def recover(directory: Path, entries: int) -> int:
    began = time.perf_counter()
    used = time.process_time()
    with gc_paused():  # A real node also starts this way.
        node = open_replica(directory)
    opened = time.perf_counter()
    freeze_garbage()
    node.start()
    await wait_leading(node)
    led = time.perf_counter()
    await wait_for(lambda: node.applier.applied_index >= entries)
    applied = time.perf_counter()
    used = time.process_time() - used
    size = node.disk.log_bytes
    await node.stop()
    seconds = (opened - began) + (applied - led)
    print(f"{entries:,} entries, {size / 1e6:.0f} MB of log")
    print(f"read and checked in {opened - began:.2f} s, applied in {applied - led:.2f} s")
    print(f"processor time: {used:.2f} s")
    print(f"recovered in {seconds:.2f} s (excluding the election; target: under {SECONDS_MAX:.0f} s)")
    return 0 if seconds < SECONDS_MAX else 1


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    arguments.add_argument("--entries", type=int, default=ENTRIES)
    entries = arguments.parse_args().entries
    with tempfile.TemporaryDirectory(prefix="mufakat-bench-") as folder:
        directory = Path(folder) / "queue"
        run(_then(write(directory, entries)))
        return run(recover(directory, entries))


async def _then(work) -> int:
    await work
    return 0


if __name__ == "__main__":
    sys.exit(main())
