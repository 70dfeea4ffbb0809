"""Measures how long a frozen node delays the writes of a cache line that it holds.

python -m bench.costs.cache            (`make bench-cache`)
"""

import signal
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter, sleep

from bench import http
from bench.nodes import Nodes
from bench.program import run_program
from bench.systems import WRITE
from bench.systems.mufakat import check, free_addresses, leader_first
from bench.users import Address, do
from mufakat_server.common.settings.config import Settings

ROUNDS = 5
#: The duration of a short read lease, plus 200 ms.
DELAY_MS_MAX = Settings().cache_short_lease_ms + 200
#: The leader of a new group waits for long leases at first.
SETTLE_SECONDS = 1


def put_ms(address: Address, key: str) -> float:
    began = perf_counter()
    request = http.post(address, "/cache/put", b'{"key":"%b","val":1}' % key.encode())
    check(do(http.ask(request), address, http.answer_length))
    return (perf_counter() - began) * 1000


def first_write_ms(nodes: Nodes, key: str) -> float:
    """Freezes a follower that holds the line `key`, and writes the line twice. Returns the first write's latency."""
    leader, holder, _ = leader_first(nodes.addresses, WRITE)
    put_ms(holder, key)
    sleep(0.3)
    nodes.signal(nodes.addresses.index(holder), signal.SIGSTOP)
    first, second = put_ms(leader, key), put_ms(leader, key)
    nodes.signal(nodes.addresses.index(holder), signal.SIGCONT)
    print(f"first write {first:.0f} ms (target: at most {DELAY_MS_MAX} ms), second write {second:.1f} ms", flush=True)
    # The holder needs a new lease for the next round.
    sleep(1)
    return first


def main() -> int:
    with (
        TemporaryDirectory(prefix="mufakat-bench-") as home,
        Nodes(Path(home), free_addresses(3), MUFAKAT_GROUPS="cache").running() as nodes,
    ):
        sleep(SETTLE_SECONDS)
        return int(max(first_write_ms(nodes, f"key-{number}") for number in range(ROUNDS)) > DELAY_MS_MAX)


if __name__ == "__main__":
    run_program(main)
