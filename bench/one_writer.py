"""Measures how Redis clients of different nodes affect each other: on one hot key, and beside a long script.

python -m bench.one_writer [--rounds 5] [--keys 100000]      (`make bench-writer`)
"""

import argparse
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from redis import Redis

from bench.checkout import HERE
from bench.formats import rate, spread, table
from bench.program import run_program
from bench.redis_benchmark import cluster_of, run

CLIENTS, COMMANDS = 48, 15_000
FILL = "for i = 1, ARGV[1] do redis.call('set', 'old:' .. i, i) end return tonumber(ARGV[1])"
DELETE = "local n = 0 for _, k in ipairs(redis.call('keys', 'old:*')) do n = n + redis.call('del', k) end return n"
#: The probes pause, so that they take little processor time from the nodes.
PROBE_INTERVAL_S = 0.02


def hot_key_rate(ports: Sequence[int]) -> float:
    """Returns the increments per second. `redis-benchmark` fails at the first error reply."""
    words = "-n", COMMANDS // len(ports), "-c", CLIENTS // len(ports), "incr", "hot"
    began = time.perf_counter()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda port: run(port, *words), ports))
    return COMMANDS / (time.perf_counter() - began)


def hot_key_rows(ports: list[int], rounds: int) -> list[list[str]]:
    ways = {"the leader": ports[:1], "one follower": ports[1:2], "three nodes": ports}
    measured = [{name: hot_key_rate(some) for name, some in ways.items()} for _ in range(rounds)]
    assert Redis(port=ports[0]).get("hot") == b"%d" % (rounds * len(ways) * COMMANDS)
    rows = []
    for name in ways:
        ratios = [each[name] / each["the leader"] for each in measured]
        rows.append([name, rate(median(each[name] for each in measured)), spread(ratios)])
    return rows


def beside_script(ports: list[int], script: str, keys: int) -> list[str]:
    """Returns the duration of the script, and the longest `SET` and `GET` at each node during it."""

    def probe(port: int) -> str:
        client, longest = Redis(port=port, socket_timeout=None), {"SET": 0.0, "GET": 0.0}
        # Another node writes the key that this one reads, so the read is not always a local hit.
        commands = ("SET", f"probe:{port}", "x"), ("GET", f"probe:{ports[ports.index(port) - 1]}")
        while not running.done():
            for words in commands:
                sent = time.perf_counter()
                client.execute_command(*words)  # type: ignore[no-untyped-call]  # untyped in redis-py
                longest[words[0]] = max(longest[words[0]], time.perf_counter() - sent)
            time.sleep(PROBE_INTERVAL_S)
        return ", ".join(f"{name} {1000 * seconds:.0f} ms" for name, seconds in longest.items())

    began = time.perf_counter()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(Redis(port=ports[1], socket_timeout=None).eval, script, 0, keys)
        waits = list(pool.map(probe, ports))
    assert running.result() == keys
    return [f"{time.perf_counter() - began:.1f} s", *waits]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.one_writer", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5, help="measurements of the hot key [%(default)s]")
    parser.add_argument("--keys", type=int, default=100_000, help="keys of the long script [%(default)s]")
    options = parser.parse_args()
    with cluster_of(HERE) as ports:
        print(table(["`INCR` of one key through", "per second", "ratio"], hot_key_rows(ports, options.rounds)))
        print("\n" + table(["one script", "takes", "longest at the leader", "at its node", "at the third node"], []))
        for keys in (options.keys // 10, options.keys):
            for verb, script in (("writes", FILL), ("deletes", DELETE)):
                print(f"| {verb} {keys:,} keys | {' | '.join(beside_script(ports, script, keys))} |", flush=True)
    return 0


if __name__ == "__main__":
    run_program(main)
