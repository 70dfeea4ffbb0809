"""Compares a Mufakat node with Redis: the throughput of `redis-benchmark`, and the memory per element.

    python -m bench.redis_benchmark [--rounds 5] [--seconds 1.5]      (`make bench-redis`)
    python -m bench.redis_benchmark --base COMMIT --only GET          compares with that commit instead of Redis

Both systems acknowledge a write only after fsync: Redis on one server (`appendfsync always`), Mufakat on a majority
of three nodes. All processes run on this host.
"""

import argparse
import csv
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from bench.checkout import HERE, code_path, programs, temporary_worktree
from bench.costs.elements import memory_rows
from bench.nodes import Nodes
from bench.program import run_program
from bench.report import rate, spread, table
from bench.systems import WRITE
from bench.systems.mufakat import free_addresses, leader_first
from bench.systems.programs import from_debian
from bench.systems.redis import Redis
from bench.users import Refused

CLIENTS = 50
KEYS = 1000
#: Commands in the calibration run, which estimates how many commands fit in the measurement time.
FEW_COMMANDS = 2_000
#: Limit per measurement, because each `APPEND` adds one byte and older releases allow values of 1 MiB.
COMMANDS_MAX = 1_000_000
#: Lua script that increments a counter.
COUNT = "redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)"
#: A key whose value grows with each command. It is deleted before each measurement.
GROWING = "growing"

#: The arguments of `redis-benchmark` for each row: a built-in test, or a command that may contain `__rand_int__`.
ROWS = {
    "`SET`": ("-t", "set"),
    "`SET`, pipelines of 16": ("-P", "16", "-t", "set"),
    "`GET`": ("-t", "get"),
    "`GET`, pipelines of 16": ("-P", "16", "-t", "get"),
    "`GET` of a missing key": ("get", "missing:__rand_int__"),
    "`EVAL` that increments one key": ("eval", COUNT, "1", "count"),
    "`EVAL` that increments one of 1,000 keys": ("eval", COUNT, "1", "count:__rand_int__"),
    "`APPEND` to one key": ("append", GROWING, "x"),
    "`HSET`": ("hset", GROWING, "field:__rand_int__", "x"),
    "`LPUSH`": ("lpush", GROWING, "x"),
    "`ZADD`": ("zadd", GROWING, "__rand_int__", "member:__rand_int__"),
    "`XADD`": ("xadd", GROWING, "*", "field", "x"),
}


def run(port: int, *words: object) -> str:
    """Runs `redis-benchmark` and returns its last CSV line. Raises `Refused` if a command fails."""
    command = [from_debian("redis-benchmark", "redis-tools"), "-p", str(port), "--csv", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(f"The server on port {port} failed: {done.stderr.strip()}")
    return done.stdout.splitlines()[-1]


def per_second(port: int, words: Sequence[str], commands: float) -> float:
    """Runs the workload once and returns the commands per second."""
    run(port, "-n", 1, "-c", 1, "del", GROWING)
    count = min(COMMANDS_MAX, max(FEW_COMMANDS, round(commands)))
    # "SET","6000.00",...
    (columns,) = csv.reader([run(port, "-n", count, "-c", CLIENTS, "-r", KEYS, *words)])
    return float(columns[1])


def compare(ports: tuple[int, int], words: Sequence[str], rounds: int, seconds: float) -> list[str]:
    """Returns the cells of one row: the median rate of both servers, and the ratio of the first to the second."""
    commands = {port: per_second(port, words, FEW_COMMANDS) * seconds for port in ports}
    rates: dict[int, list[float]] = {port: [] for port in ports}
    for number in range(rounds):
        for port in reversed(ports) if number % 2 else ports:
            rates[port].append(per_second(port, words, commands[port]))
    ours, theirs = rates.values()
    ratios = [our / their for our, their in zip(ours, theirs, strict=True)]
    return [rate(median(ours)), rate(median(theirs)), spread(ratios)]


@contextmanager
def cluster_of(checkout: Path) -> Iterator[list[int]]:
    """Runs three nodes with the code of `checkout`, and yields their Redis ports. The cache's leader is first."""
    addresses = free_addresses(6)
    nodes, ports = addresses[:3], [port for _, port in addresses[3:]]
    mufakat = programs(checkout) / "mufakat"
    with (
        TemporaryDirectory(prefix="mufakat-bench-") as home,
        Nodes(Path(home), nodes, mufakat=mufakat, redis_ports=ports, PYTHONPATH=code_path(checkout)).running(),
    ):
        # The first entries of a new log are slower.
        time.sleep(1)
        yield [ports[nodes.index(node)] for node in leader_first(nodes, WRITE)]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.redis_benchmark", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5, help="measurements per server [%(default)s]")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of a measurement [%(default)s]")
    parser.add_argument("--base", help="a git revision to compare with, instead of Redis")
    parser.add_argument("--only", default="", help="measure only the rows whose name contains this text")
    options = parser.parse_args()
    with ExitStack() as stack:
        if options.base:
            their_port = stack.enter_context(cluster_of(stack.enter_context(temporary_worktree(options.base))))[0]
        else:
            [(_, their_port)] = stack.enter_context(Redis(replicated=False).running(1))
        ports = stack.enter_context(cluster_of(HERE))[0], their_port
        for port in ports:
            # Create the keys for the reads. A write also leaves the value in the node's local cache.
            per_second(port, ("-t", "set"), 20 * KEYS)
        print(table(["", "Mufakat", options.base or "Redis", "ratio"], []), flush=True)
        for name, words in ROWS.items():
            if options.only in name:
                cells = compare(ports, words, options.rounds, options.seconds)
                print(f"| {' | '.join([name, *cells])} |", flush=True)
        if not options.base and not options.only:
            print("\n" + table(["memory per element", "Mufakat", "Redis", "ratio"], []), flush=True)
            for cells in memory_rows(their_port):
                print(f"| {' | '.join(cells)} |", flush=True)
    return 0


if __name__ == "__main__":
    run_program(main)
