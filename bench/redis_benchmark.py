"""Runs `redis-benchmark` alternately against a Mufakat node and Redis, and prints the throughput ratios.

    python -m bench.redis_benchmark [--rounds 5] [--seconds 1.5]      (`make bench-redis`)

Both systems acknowledge a write only after fsync: Redis on one server (`appendfsync always`), Mufakat on a majority
of three nodes. All processes run on this host.
"""

import argparse
import csv
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from bench.nodes import Nodes
from bench.program import run_program
from bench.steal_time import StolenTime
from bench.systems.mufakat import free_addresses
from bench.systems.programs import from_debian
from bench.systems.redis import Redis
from bench.users import Refused

ROUNDS = 5
SECONDS = 1.5
CLIENTS = 50
KEYS = 1000
#: Commands in the calibration run, which estimates how many commands fit in the measurement time.
FEW_COMMANDS = 2_000
#: Limit on one-byte `APPEND`s per measurement, because a value may have at most 1 MiB.
APPENDS_MAX = 1_000_000

#: Lua script that increments a counter.
COUNT = "redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)"
#: Target for the rate of `EVAL` on one key, as a fraction of the rate of `SET` on the same cluster.
EVAL_TO_SET_WANTED = 0.3


class Side(NamedTuple):
    """One of the two compared servers."""

    name: str
    port: int


@dataclass(frozen=True, slots=True)
class Row:
    name: str
    #: Arguments for `redis-benchmark`: a built-in test, or a command that may contain `__rand_int__`.
    words: tuple[str, ...]
    pipelined: int = 1
    #: Targets for the ratio and for Mufakat's commands per second. 0 means no target.
    ratio_wanted: float = 0
    per_second_wanted: int = 0
    #: Key whose value grows with each command. It is deleted before each measurement.
    growing_key: str = ""


SET = Row("SET, 50 clients", ("-t", "set"), ratio_wanted=0.25)
EVAL_ON_ONE_KEY = Row("EVAL on one key, 50 clients", ("eval", COUNT, "1", "count"))
#: The reads come after the writes, because a write leaves the value in the node's local cache.
ROWS = (
    SET,
    Row("SET, 50 clients, 16 at once", ("-t", "set"), 16, per_second_wanted=20_000),
    Row("GET, 50 clients", ("-t", "get"), ratio_wanted=1),
    Row("GET, 50 clients, 16 at once", ("-t", "get"), 16),
    EVAL_ON_ONE_KEY,
    Row("EVAL on many keys, 50 clients", ("eval", COUNT, "1", "count:__rand_int__")),
    Row("APPEND to one key, 50 clients", ("append", "text", "x"), growing_key="text"),
)


@contextmanager
def our_port() -> Iterator[int]:
    """Starts three nodes and yields the Redis port of the first node."""
    addresses = free_addresses(6)
    with TemporaryDirectory(prefix="mufakat-bench-") as home:
        cluster = Nodes(Path(home), addresses[:3], redis_ports=[port for _, port in addresses[3:]])
        try:
            cluster.start_all()
            cluster.wait_ready()
            yield addresses[3][1]
        finally:
            cluster.stop_all()


def run(program: Path, side: Side, *words: object) -> str:
    """Runs `redis-benchmark` and returns its last CSV line. Raises `Refused` if a command fails, which ends the
    run."""
    command = [program, "-p", str(side.port), "--csv", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(f"{side.name} failed: {(done.stderr.splitlines() or ['redis-benchmark failed'])[-1]}")
    return done.stdout.splitlines()[-1]


def per_second(program: Path, side: Side, row: Row, commands: int) -> float:
    """Runs the workload once and returns the commands per second."""
    if row.growing_key:
        run(program, side, "-n", 1, "-c", 1, "del", row.growing_key)
        commands = min(commands, APPENDS_MAX)
    options = ("-n", commands, "-c", CLIENTS, "-P", row.pipelined, "-r", KEYS)
    # "SET","6000.00",...
    (columns,) = csv.reader([run(program, side, *options, *row.words)])
    return float(columns[1])


def measure(program: Path, row: Row, sides: tuple[Side, Side], rounds: int, seconds: float) -> list[list[float]]:
    """Returns a list of rates for each side. Raises `Refused` if a command fails."""
    turns = []
    for side in sides:
        commands = round(per_second(program, side, row, FEW_COMMANDS) * seconds)
        turns.append((side, max(FEW_COMMANDS, commands)))
    found: dict[Side, list[float]] = {side: [] for side in sides}
    for _ in range(rounds):
        for side, commands in turns:
            found[side].append(per_second(program, side, row, commands))
        turns.reverse()
    return list(found.values())


def describe(row: Row, ours: list[float], theirs: list[float]) -> str:
    ratios = [our / their for our, their in zip(ours, theirs, strict=True)]
    wanted = f"{row.ratio_wanted:g}" if row.ratio_wanted else ""
    if row.per_second_wanted:
        wanted = f"{row.per_second_wanted:,} /s"
    return _line(
        row.name,
        f"{statistics.median(ours):,.0f} /s",
        f"{statistics.median(theirs):,.0f} /s",
        f"{statistics.median(ratios):.2f}",
        f"{min(ratios):.2f} to {max(ratios):.2f}",
        wanted,
    )


def _line(name: str, ours: str, theirs: str, ratio: str, spread: str, wanted: str) -> str:
    return f"{name:30}{ours:>14}{theirs:>14}{ratio:>7}  {spread:14}{wanted}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.redis_benchmark", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="measurements per server [%(default)s]")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="duration of a measurement [%(default)s]")
    options = parser.parse_args()
    program = from_debian("redis-benchmark", "redis-tools")
    stolen = StolenTime()
    #: Mufakat's median rate for each row.
    rates: dict[Row, float] = {}
    with Redis(replicated=False).running(1) as addresses, our_port() as ours:
        # The first entries of a new log are slower.
        time.sleep(1)
        print(_line("", "ours", "Redis", "ratio", "low to high", "target"), flush=True)
        sides = (Side("ours", ours), Side("Redis", addresses[0][1]))
        for row in ROWS:
            try:
                found = measure(program, row, sides, options.rounds, options.seconds)
            except Refused as refused:
                print(f"{row.name:30}  {refused}", flush=True)
                continue
            rates[row] = statistics.median(found[0])
            print(describe(row, *found), flush=True)
    if SET in rates and EVAL_ON_ONE_KEY in rates:
        ratio = rates[EVAL_ON_ONE_KEY] / rates[SET]
        print(f"EVAL on one key reaches {ratio:.2f} of our rate of SET; target: {EVAL_TO_SET_WANTED:g}")
    print(stolen.sentence())
    return 0 if len(rates) == len(ROWS) else 1


if __name__ == "__main__":
    run_program(main)
