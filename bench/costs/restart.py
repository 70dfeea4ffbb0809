"""Measures the downtime when all nodes of a cluster are killed at once and restarted.

    python -m bench.costs.restart [--messages 1000000] [--groups 100000]            (`make bench-restart`)

Three nodes with all services hold one queue with many message groups. The benchmark measures the time from the last
kill to the first successful enqueue, and to the first successful dequeue. It also prints the CPU time of each node,
which does not depend on other load on the host.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from bench import http
from bench.checkout import HERE, code_path, programs
from bench.cpu_time import seconds_used
from bench.nodes import Nodes
from bench.steal_time import StolenTime
from bench.systems import stream
from bench.systems.mufakat import Ask, check, free_addresses
from bench.users import Address, Load, Refused, Work, do, do_work

MESSAGES = 1_000_000
GROUPS = 100_000
#: Target for the downtime.
SECONDS_MAX = 10.0
GIVE_UP_SECONDS = 300.0
RETRY_SECONDS = 0.02
#: Concurrent requests while the queue is filled, and messages per request.
_AT_ONCE = 6
_BATCH = 1_000
_PAYLOAD = b"x" * 100

_PUT = b'{"queue":"large","payload":"new","group":"new"}'
_TAKE = b'{"queue":"large"}'


def _put_batch(numbers: Iterator[int], groups: int, ask: Ask, value_bytes: int) -> Work:
    group_of = (next(numbers) % groups for _ in range(_BATCH))
    messages = b",".join(b'{"payload":"%b","group":"g%d"}' % (_PAYLOAD, group) for group in group_of)
    while True:
        try:
            yield from ask("queue.enq_batch", b'{"queue":"large","messages":[%b]}' % messages)
            return
        except Refused:
            # A busy cluster may change its leader, so retry. Duplicate messages do no harm here.
            continue


async def fill(addresses: Sequence[Address], messages: int, groups: int) -> None:
    """Fills one queue with `messages` messages in `groups` message groups. Raises `Refused` if a batch fails."""
    put = stream.by_stream(partial(_put_batch, count(), groups), 0)
    async with stream.connected(addresses, _AT_ONCE) as users:
        for done in range(0, messages, _AT_ONCE * _BATCH):
            busy = users[: -(-(messages - done) // _BATCH)]
            seen = await do_work(busy, put, Load(len(busy), seconds=0))
            if seen.refusals:
                raise seen.refusals[0]


def raise_limits(address: Address) -> None:
    """Raises the queue group's size limit so that all messages fit. May raise OSError or `Refused`."""
    _post(address, "/admin/limits", b'{"group":"queue","limits":{"bytes_max":10000000000}}')


def _post(address: Address, path: str, body: bytes) -> None:
    check(do(http.ask(http.post(address, path, body)), address, http.answer_length))


def first_done(addresses: Sequence[Address], path: str, body: bytes) -> float:
    """Retries a request on all nodes. Returns the `time.monotonic` of the first success, or raises TimeoutError."""
    done: list[float] = []
    give_up = time.monotonic() + GIVE_UP_SECONDS

    def ask(address: Address) -> None:
        while not done and time.monotonic() < give_up:
            try:
                _post(address, path, body)
            except (OSError, Refused):
                time.sleep(RETRY_SECONDS)
            else:
                done.append(time.monotonic())

    with ThreadPoolExecutor(len(addresses)) as pool:
        list(pool.map(ask, addresses))
    if not done:
        raise TimeoutError(f"{path} did not succeed within {GIVE_UP_SECONDS:.0f} s")
    return min(done)


def restart(cluster: Nodes) -> float:
    """Kills and restarts all nodes. Prints the time to the first enqueue and dequeue, and returns the longer time."""
    for number in range(len(cluster.ids)):
        cluster.kill(number)
    killed = time.monotonic()
    cluster.start_all()
    with ThreadPoolExecutor() as pool:
        times = pool.map(partial(first_done, cluster.addresses), ("/queue/push", "/queue/deq"), (_PUT, _TAKE))
        put, taken = (moment - killed for moment in times)
    processes = [process.pid for process in cluster.processes if process is not None]
    used = ", ".join(f"{seconds_used((process,)):.1f}" for process in processes)
    print(f"first enqueue after {put:.1f} s, first dequeue after {taken:.1f} s")
    print(f"processor time of each node until then: {used} s")
    return max(put, taken)


def measure(home: Path, messages: int, groups: int) -> float:
    """Fills and restarts a three-node cluster. Returns the downtime in seconds."""
    cluster = Nodes(home, free_addresses(3), mufakat=programs(HERE) / "mufakat", PYTHONPATH=code_path(HERE))
    try:
        cluster.start_all()
        cluster.wait_ready()
        raise_limits(cluster.addresses[0])
        began = time.monotonic()
        asyncio.run(fill(cluster.addresses, messages, groups))
        print(f"{messages:,} messages in {groups:,} groups after {time.monotonic() - began:.0f} s", flush=True)
        return restart(cluster)
    finally:
        cluster.stop_all()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=MESSAGES)
    parser.add_argument("--groups", type=int, default=GROUPS)
    options = parser.parse_args()
    stolen = StolenTime()
    with TemporaryDirectory(prefix="mufakat-bench-") as home:
        seconds = measure(Path(home), options.messages, options.groups)
    print(f"without service for {seconds:.1f} s (target: under {SECONDS_MAX:.0f} s)")
    print(stolen.sentence())
    return 0 if seconds < SECONDS_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
