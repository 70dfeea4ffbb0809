"""Compares a Mufakat node with Redis: the throughput of commands and of BullMQ, and the memory per element.

    python -m bench.redis_benchmark [--rounds 5] [--seconds 1.0]      (`make bench-redis`)
    python -m bench.redis_benchmark --base COMMIT --only GET          compares with that commit instead of Redis

Both systems acknowledge a write only after fsync: Redis on one server (`appendfsync always`), Mufakat on a majority
of three nodes. All processes run on this host.

The third column measures Redis with two replicas. Its clients send `WAIT 1` with each write, so its load comes from
`bench.systems.redis_load`. One row uses that generator for all servers, to show how it affects the rates.
"""

import argparse
import csv
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

from bench.checkout import HERE, code_path, programs, temporary_worktree
from bench.costs.elements import element_bytes
from bench.formats import rate, spread, table
from bench.nodes import Nodes
from bench.program import run_program
from bench.scenarios import OURS, REDIS, REPLICATED_REDIS
from bench.systems import WRITE, bullmq
from bench.systems.mufakat import free_addresses, leader_first
from bench.systems.programs import FIRST_PORT, Missing, from_debian
from bench.systems.redis import Redis, command
from bench.systems.redis_load import WAIT, reply_lines, seconds_for
from bench.users import Refused

CLIENTS = 50
KEYS = 1000
#: Commands in the calibration run, which estimates how many commands fit in the measurement time.
FEW_COMMANDS = 2_000
#: Limit per measurement, so that the value that each `APPEND` extends by one byte stays below 1 MiB.
COMMANDS_MAX = 1_000_000
#: Lua script that increments a counter.
COUNT = "redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)"
#: A key whose value grows with each command. It is deleted before each measurement.
GROWING = "growing"
#: `redis-benchmark` replaces this text with a random number of 12 digits, below `KEYS`.
RANDOM = "__rand_int__"
#: Number of different commands that the generator repeats. With too few, a `ZADD` would often change no score.
GENERATED_COMMANDS = 16 * KEYS
MEMBERS_PER_ZADD = 500
BULLMQ = "BullMQ, jobs processed"

#: Measures one server once.
Measurement = Callable[[], float]


@dataclass(frozen=True, slots=True)
class Load:
    """A command that all clients repeat."""

    words: tuple[str, ...]
    pipeline: int = 1
    is_write: bool = True


SET, GET = ("SET", f"key:{RANDOM}", "xxx"), ("GET", f"key:{RANDOM}")
LOADS = {
    "`SET`": Load(SET),
    "`SET`, pipelines of 16": Load(SET, pipeline=16),
    "`GET`": Load(GET, is_write=False),
    "`GET`, pipelines of 16": Load(GET, pipeline=16, is_write=False),
    "`GET` of a missing key": Load(("get", f"missing:{RANDOM}"), is_write=False),
    "`EVAL` that increments one key": Load(("eval", COUNT, "1", "count")),
    "`EVAL` that increments one of 1,000 keys": Load(("eval", COUNT, "1", f"count:{RANDOM}")),
    "`APPEND` to one key": Load(("append", GROWING, "x")),
    "`HSET`": Load(("hset", GROWING, f"field:{RANDOM}", RANDOM)),
    "`LPUSH`": Load(("lpush", GROWING, "x")),
    "`ZADD`": Load(("zadd", GROWING, RANDOM, f"member:{RANDOM}")),
    "`XADD`": Load(("xadd", GROWING, "*", "field", "x")),
    "`HGET`": Load(("hget", "hash", f"field:{RANDOM}"), is_write=False),
    "`LRANGE` of 10": Load(("lrange", "list", "0", "9"), is_write=False),
}


@dataclass(frozen=True, slots=True)
class Server:
    name: str
    port: int
    #: True if clients send `WAIT` after each write, or after each pipeline of writes.
    waits: bool = False


@dataclass(frozen=True, slots=True)
class Row:
    name: str
    #: Returns None if the row does not apply to the server.
    prepare: Callable[[Server], Measurement | None]
    #: True if a measurement returns seconds instead of a rate.
    is_duration: bool = False


def run(port: int, *words: object) -> str:
    """Runs `redis-benchmark` and returns its last CSV line. Raises `Refused` if a command fails."""
    program = [from_debian("redis-benchmark", "redis-tools"), "-p", str(port), "--csv", *map(str, words)]
    done = subprocess.run(program, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(f"The server on port {port} failed: {done.stderr.strip()}")
    return done.stdout.splitlines()[-1]


def run_once(server: Server, *words: object) -> None:
    run(server.port, "-n", 1, "-c", 1, *words)


def benchmark_rate(server: Server, load: Load, commands: int) -> float:
    """Returns the commands per second that `redis-benchmark` reaches."""
    # "SET","6000.00",...
    line = run(server.port, "-n", commands, "-c", CLIENTS, "-r", KEYS, "-P", load.pipeline, *load.words)
    return float(next(csv.reader([line]))[1])


def generator_rate(server: Server, load: Load, commands: int) -> float:
    """Returns the commands per second that the generator reaches. `WAIT` does not count as a command."""
    random = Random(1)

    def pipeline() -> list[bytes]:
        return [
            command(*[word.replace(RANDOM, f"{random.randrange(KEYS):012}").encode() for word in load.words])
            for _ in range(load.pipeline)
        ] + ([WAIT] if server.waits else [])

    requests = [b"".join(pipeline()) for _ in range(GENERATED_COMMANDS // load.pipeline)]
    count, lines = commands // load.pipeline, reply_lines(server.port, pipeline())
    return count * load.pipeline / seconds_for(server.port, requests, count=count, clients=CLIENTS, lines=lines)


def prepare_load(load: Load, seconds: float, server: Server, *, is_generated: bool = False) -> Measurement | None:
    if server.waits and not load.is_write:
        return None
    rate_of = generator_rate if server.waits or is_generated else benchmark_rate

    def measure(commands: float) -> float:
        run_once(server, "del", GROWING)
        return rate_of(server, load, min(COMMANDS_MAX, max(FEW_COMMANDS, round(commands))))

    return partial(measure, measure(FEW_COMMANDS) * seconds)


def prepare_jobs(jobs: int, server: Server) -> Measurement | None:
    # BullMQ cannot send `WAIT`.
    return None if server.waits else partial(bullmq.jobs_per_second, server.port, jobs)


def prepare_members(members: int, server: Server) -> Measurement:
    """One client fills a sorted set, and waits for the reply to each `ZADD`."""
    random, requests = Random(1), []
    for first in range(0, members, MEMBERS_PER_ZADD):
        words = [b"ZADD", GROWING.encode()]
        for number in range(first, min(members, first + MEMBERS_PER_ZADD)):
            words += b"%d" % random.randrange(10**9), b"member:%d" % number
        requests.append(command(*words) + (WAIT if server.waits else b""))

    def measure() -> float:
        run_once(server, "del", GROWING)
        return seconds_for(server.port, requests, count=len(requests), clients=1, lines=2 if server.waits else 1)

    return measure


def chosen_rows(options: argparse.Namespace) -> list[Row]:
    rows = [Row(name, partial(prepare_load, load, options.seconds)) for name, load in LOADS.items()]
    generated = partial(prepare_load, Load(SET), options.seconds, is_generated=True)
    members = partial(prepare_members, options.members)
    rows += [
        Row("`SET`, all columns by the Python generator", generated),
        Row(BULLMQ, partial(prepare_jobs, options.jobs)),
        Row(f"{options.members:,} members by `ZADD`s of {MEMBERS_PER_ZADD}", members, is_duration=True),
    ]
    return [row for row in rows if any(text in row.name for text in options.only or [""])]


def measure_row(row: Row, servers: Sequence[Server], rounds: int) -> dict[Server, list[float]]:
    """Returns the results of alternating runs. A server has no results if the row does not apply to it."""
    measurements = {server: measure for server in servers if (measure := row.prepare(server))}
    results: dict[Server, list[float]] = {server: [] for server in servers}
    for number in range(rounds):
        for server in reversed(measurements) if number % 2 else measurements:
            show_progress(f"{row.name}: run {number + 1} of {rounds}")
            results[server].append(measurements[server]())
    show_progress("")
    return results


def compare(row: Row, servers: Sequence[Server], rounds: int) -> list[str]:
    """Returns the cells of one row: each server's median, and the first server's speed relative to each other one."""

    def cell(values: list[float]) -> str:
        return f"{median(values):.2f} s" if row.is_duration else rate(median(values))

    ours, *others = measure_row(row, servers, rounds).values()
    cells = [row.name, cell(ours)]
    for theirs in others:
        ratios = [their / our if row.is_duration else our / their for our, their in zip(ours, theirs, strict=False)]
        cells += [cell(theirs), spread(ratios)] if theirs else ["-", "-"]
    return cells


def show_progress(text: str) -> None:
    """Replaces the terminal's current line."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)


def fill(server: Server, rows: Sequence[Row]) -> None:
    """Creates the keys for the reads. A write also leaves the value in the node's local cache."""
    benchmark_rate(server, Load(SET), 20 * KEYS)
    # Only on demand, so that `--base` works with a commit that has no collections.
    if any(row.name.startswith(("`HGET`", "`LRANGE`")) for row in rows):
        for first in range(0, KEYS, 100):
            fields = [f"field:{number:012}" for number in range(first, first + 100)]
            run_once(server, "hset", "hash", *[word for field in fields for word in (field, "xxx")])
            run_once(server, "rpush", "list", *["xxx"] * len(fields))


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


@contextmanager
def running_servers(rows: Sequence[Row], base: str | None = None) -> Iterator[list[Server]]:
    """Yields Mufakat, followed by both Redis setups or by the commit `base`. All have the keys that `rows` read."""
    with ExitStack() as stack:
        if base:
            others = [Server(base, stack.enter_context(cluster_of(stack.enter_context(temporary_worktree(base))))[0])]
        else:
            [(_, alone_port)] = stack.enter_context(Redis(replicated=False).running(1))
            [(_, primary_port)] = stack.enter_context(Redis(replicated=True).running(3, FIRST_PORT + 1))
            others = [Server(REDIS, alone_port), Server(REPLICATED_REDIS, primary_port, waits=True)]
        servers = [Server(OURS, stack.enter_context(cluster_of(HERE))[0]), *others]
        for server in servers:
            fill(server, rows)
        yield servers


def print_memory() -> None:
    rows = [[name, f"{our:.0f} B", f"{their:.0f} B", f"{our / their:.2f}"] for name, our, their in element_bytes()]
    print("\n" + table(["memory per element", OURS, REDIS, "ratio"], rows))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.redis_benchmark", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5, help="measurements per server [%(default)s]")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of a measurement [%(default)s]")
    parser.add_argument("--base", help="a git revision to compare with, instead of Redis")
    parser.add_argument("--only", action="append", help="measure only rows whose name contains this text; repeatable")
    parser.add_argument("--jobs", type=int, default=3_000, help="BullMQ jobs per measurement [%(default)s]")
    parser.add_argument("--members", type=int, default=200_000, help="size of the large sorted set [%(default)s]")
    options = parser.parse_args()
    if min(options.rounds, options.jobs, options.members) < 1:
        parser.error("--rounds, --jobs and --members must be at least 1")
    if not (rows := chosen_rows(options)):
        parser.error("no row matches --only")
    with running_servers(rows, options.base) as servers:
        print(table(["", OURS, *[cell for other in servers[1:] for cell in (other.name, "ratio")]], []), flush=True)
        for row in rows:
            try:
                print(f"| {' | '.join(compare(row, servers, options.rounds))} |", flush=True)
            except Missing as error:
                show_progress("")
                print(f"Skipped {row.name}: {error}", file=sys.stderr)
    if not options.base and not options.only:
        print_memory()
    return 0


if __name__ == "__main__":
    run_program(main)
