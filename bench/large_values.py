"""Measures the latency of lock acquires while many clients write large values to the cache.

    python -m bench.large_values [--size 1000000] [--clients 64] [--seconds 5]      (`make bench-large-values`)

Three nodes with all services run on this host. One client acquires locks at the lock leader, first alone and then
while a separate process sends the large writes. The result is the ratio of the median latencies. Rejections are
counted by reason.
"""

import argparse
import asyncio
import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from itertools import count

from bench.http import post
from bench.systems.mufakat import Mufakat, leader_first
from bench.users import Address
from mufakat_server.common.runtime import run

#: Target: large writes increase the median latency of a small request at most by this factor.
RATIO_MAX = 5.0
#: The large values use only a few keys, so that they do not fill the memory.
KEYS = 16
WARM_UP_SECONDS = 1.0
#: The large writes run for this time before the measurement starts.
LEAD_SECONDS = 1.0


_numbers = count()


def acquire(address: Address) -> bytes:
    return post(address, "/lock/acquire", b'{"key":"lock-%d","client_id":"bench"}' % next(_numbers))


async def ask(
    address: Address, request_to: Callable[[Address], bytes], seconds: float
) -> tuple[list[float], Counter[str]]:
    """Sends requests one at a time. Returns their latencies in seconds and a count of each outcome."""
    reader, writer = await asyncio.open_connection(*address)
    latencies, outcomes = [], Counter[str]()
    until = time.perf_counter() + seconds
    while (began := time.perf_counter()) < until:
        writer.write(request_to(address))
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        length = int(head.split(b"content-length:", 1)[1].split(b"\r\n", 1)[0])
        answer = json.loads(await reader.readexactly(length))
        latencies.append(time.perf_counter() - began)
        outcomes["ok" if answer["ok"] else answer["reason"]] += 1
    writer.close()
    return latencies, outcomes


def median_ms(latencies: list[float]) -> float:
    return 1_000 * sorted(latencies)[len(latencies) // 2]


async def put_large(nodes: list[Address], size: int, clients: int, seconds: float) -> None:
    """Writes large values through all nodes and prints the results as JSON."""
    value = b"x" * size

    def put(address: Address) -> bytes:
        return post(address, "/cache/put", b'{"key":"large-%d","val":"%s"}' % (next(_numbers) % KEYS, value))

    done = await asyncio.gather(*(ask(nodes[each % len(nodes)], put, seconds) for each in range(clients)))
    outcomes: Counter[str] = sum((each for _, each in done), Counter())
    latencies = [each for some, _ in done for each in some]
    print(json.dumps({"outcomes": outcomes, "median_ms": median_ms(latencies), "seconds": seconds}))


async def measure(nodes: tuple[Address, ...], size: int, clients: int, seconds: float) -> int:
    leader = leader_first(nodes, "lock")[0]
    await ask(leader, acquire, WARM_UP_SECONDS)
    alone, _ = await ask(leader, acquire, seconds)
    ports = ",".join(str(port) for _, port in nodes)
    options = ("--size", size, "--clients", clients, "--seconds", seconds + 2 * LEAD_SECONDS, "--put-to", ports)
    writers = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "bench.large_values", *map(str, options), stdout=asyncio.subprocess.PIPE
    )
    await asyncio.sleep(LEAD_SECONDS)
    beside, small = await ask(leader, acquire, seconds)
    printed, _ = await writers.communicate()
    large = json.loads(printed)
    ratio = median_ms(beside) / median_ms(alone)
    print(f"small requests alone : {median_ms(alone):7.1f} ms")
    print(f"with large writes    : {median_ms(beside):7.1f} ms, {dict(small)}")
    written = large["outcomes"].get("ok", 0) * size / large["seconds"] / 1e6
    print(f"large writes         : {large['median_ms']:7.1f} ms, {written:.0f} MB/s, {large['outcomes']}")
    print(f"ratio                : {ratio:7.1f} (target: {RATIO_MAX:g} or less, and no unknown outcome)")
    outcomes = small + Counter(large["outcomes"])
    return 0 if ratio <= RATIO_MAX and not outcomes["outcome_unknown"] else 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--size", type=int, default=1_000_000, help="bytes of a large value")
    parser.add_argument("--clients", type=int, default=64, help="number of clients that write large values")
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--put-to", help=argparse.SUPPRESS)
    options = parser.parse_args()
    load = (options.size, options.clients, options.seconds)
    if options.put_to:
        run(put_large([("127.0.0.1", int(port)) for port in options.put_to.split(",")], *load))
        return 0
    with Mufakat().running(3) as nodes:
        return run(measure(nodes, *load))


if __name__ == "__main__":
    sys.exit(main())
