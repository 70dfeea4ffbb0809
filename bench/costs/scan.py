"""Measures Redis's `SCAN` among a million keys: the CPU time of a call, and the cost of the index by checksum.

    python -m bench.costs.scan [--keys N]
"""

import argparse
from collections.abc import Callable, Iterable
from time import process_time

from bench.costs.memory import resident_bytes
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.tables.checksum_order import ChecksumOrder
from mufakat_server.services.protocols.redis.commands.keyspace import ranges_of, scan_page

#: Prefixes that only some of the keys have, and the number of these keys.
RARE = {"tiny": 10, "few": 1_000, "some": 2_000}


def microseconds_each(run: Callable[[str], None], names: list[str]) -> float:
    started = process_time()
    for name in names:
        run(name)
    return (process_time() - started) * 1e6 / len(names)


def measure_index(names: list[str]) -> None:
    order, before = ChecksumOrder(), resident_bytes()
    adding = microseconds_each(order.add, names)
    size = (resident_bytes() - before) / len(names)
    removing = microseconds_each(order.remove, names)
    print(f"index, per key: {size:.1f} bytes, {adding:.1f} us to add, {removing:.1f} us to remove")


def measure_scans(names: list[str], prefixes: Iterable[str]) -> None:
    machine = CacheMachine(lines_max=len(names), bytes_max=1 << 40)
    for index, name in enumerate(names, 1):
        machine.apply(ApplyContext(index, index), Put(name, b"1", "node1"))
    for prefix, count in ((prefix, count) for prefix in prefixes for count in (10, 1_000, 10_000)):
        cursor = calls = keys = 0
        started = process_time()
        while cursor or not calls:
            cursor, page = scan_page(machine.store, ranges_of(0, (b"",), prefix.encode()), cursor, count)
            calls, keys = calls + 1, keys + len(page)
        each_ms = (process_time() - started) * 1000 / calls
        print(f"MATCH {prefix + '*':5} COUNT {count:<6}: {keys:9,} keys in {calls:7,} calls of {each_ms:5.2f} ms")


def main() -> None:
    arguments = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    arguments.add_argument("--keys", type=int, default=1_000_000)
    names = [f"{prefix}:{number}" for prefix, size in RARE.items() for number in range(size)]
    names += [f"user:{number}" for number in range(arguments.parse_args().keys - len(names))]
    measure_index(names)
    measure_scans(names, [*RARE, ""])


if __name__ == "__main__":
    main()
