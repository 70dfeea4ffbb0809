"""Compares Mufakat with etcd, NATS, Redis, RabbitMQ and moto on this host, under the same load.

    python -m bench.peers [--only "NATS 2.15"] [--seconds 0.8] [--minutes 10]      (`make bench-peers`)

One other system runs at a time, next to three Mufakat nodes. Measurements alternate in the order ours, theirs,
theirs, ours, and so on. Each pair gives a ratio of ours to theirs. A row shows the median, lowest and highest
ratio. A system that is missing and cannot be installed is skipped.
"""

import argparse
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace

from bench.comparisons import PEERS, Peer, Row
from bench.measure import measure
from bench.program import run_program
from bench.results import FOLDER, Point, begin_run
from bench.scenarios import Case
from bench.steal_time import StolenTime
from bench.systems.mufakat import GROUPS, Mufakat, leader_first
from bench.systems.programs import Missing
from bench.users import Address, Refused
from mufakat_server.common.runtime import run

OURS = Mufakat()
NODES = 3
SECONDS = 0.8
MINUTES = 10.0
#: Number of rounds for rows with a target, and for other rows.
ROUNDS_OF_AIMS, ROUNDS = 9, 5

WAYS_TO_READ = """\
One user: median and p99 latency. A ratio below 1 means that Mufakat is faster.
More users: operations per second. A ratio above 1 means that Mufakat is faster.
"""


class Comparison:
    """One run of the comparison. Each measurement lasts `seconds`, and no new row starts after `minutes`."""

    def __init__(self, seconds: float, minutes: float) -> None:
        self.results = begin_run(seconds=seconds)
        #: Skipped systems and rows, each with the reason.
        self.left_out: list[str] = []
        #: The printed rows that have a target, for the final summary.
        self.aims: list[str] = []
        self._seconds = seconds
        self._end = time.monotonic() + 60 * minutes

    async def beside(self, peer: Peer) -> None:
        """Starts `peer` and Mufakat, then measures and prints each row."""
        name, durability = peer.system.name, peer.system.durability
        if time.monotonic() > self._end:
            self.left_out.append(f"{name}: no time was left")
            return
        self.results.settings[name] = durability
        print(f"\n{name}, durability of an acknowledged write: {durability}\n{HEAD}", flush=True)
        try:
            with ExitStack() as stack:
                theirs = _start(peer, stack)
                ours = stack.enter_context(OURS.running(NODES))
                for row in peer.rows():
                    await self._show(row, peer, ours, theirs)
        except (Missing, TimeoutError) as error:
            self.left_out.append(f"{name}: {error}")

    async def _show(self, row: Row, peer: Peer, ours: Sequence[Address], theirs: Sequence[Address]) -> None:
        if time.monotonic() > self._end:
            self.left_out.append(f"{row.name}: no time was left")
            return
        try:
            pairs = await self._turns(row, peer, ours, theirs)
        except (Refused, OSError) as error:
            self.left_out.append(f"{row.name}: {error}")
            return
        self.results.points += [point for pair in pairs for point in pair]
        line = show(row, pairs)
        if row.aim:
            self.aims.append(line)
        print(line, flush=True)
        for point in (point for pair in pairs for point in pair if point.failures):
            print(f"  {point.failures} operations failed on {point.system}: {point.failure[-120:]}")

    async def _turns(
        self, row: Row, peer: Peer, ours: Sequence[Address], theirs: Sequence[Address]
    ) -> list[tuple[Point, ...]]:
        """Returns (our point, their point) for each round, or only our point if the other system is not running."""
        case = Case(
            scenario=row.name, work=row.ours, users=row.users, value_bytes=row.value_bytes, spread=row.spread,
            way=peer.our_way,
        )  # fmt: skip
        sides = [
            # The leader may have changed since the last row.
            (OURS, leader_first(ours, GROUPS[row.ours]), case),
            (peer.system, theirs, replace(case, work=row.theirs, way=peer.way)),
        ][: 2 if theirs else 1]
        pairs: list[tuple[Point, ...]] = []
        for turn in range(1, (ROUNDS_OF_AIMS if row.aim else ROUNDS) + 1):
            points = [await measure(*side, seconds=self._seconds, turn=turn) for side in sides]
            pairs.append(tuple(points if turn % 2 else reversed(points)))
            sides.reverse()
        return pairs


def _start(peer: Peer, stack: ExitStack) -> Sequence[Address]:
    """Starts `peer` and returns its addresses. Returns () if the peer is optional and not installed."""
    try:
        return stack.enter_context(peer.system.running(NODES))
    except Missing as error:
        if not peer.is_optional:
            raise
        print(f"Measuring only Mufakat: {error}")
        return ()


def show(row: Row, pairs: Sequence[tuple[Point, ...]]) -> str:
    if len(pairs[0]) == 1:
        return _line(row.name, _figure(row, [ours for (ours,) in pairs]), "", "", "", row.aim)
    ratios = [
        our.p50 / their.p50 if row.users == 1 else our.per_second / their.per_second for our, their in pairs
    ]
    ours, theirs = (_figure(row, points) for points in zip(*pairs, strict=True))
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    return _line(row.name, ours, theirs, f"{statistics.median(ratios):.2f}", spread, row.aim)


def _figure(row: Row, points: Sequence[Point]) -> str:
    """Formats the median result of one system."""
    if row.users > 1:
        return f"{statistics.median(point.per_second for point in points):,.0f} /s"
    p50 = statistics.median(point.p50 for point in points)
    p99 = statistics.median(point.p99 for point in points)
    return f"{p50 * 1000:.2f}, {p99 * 1000:.2f} ms"


def _line(name: str, ours: str, theirs: str, ratio: str, spread: str, aim: str) -> str:
    return f"{name:62}{ours:>16}{theirs:>16}{ratio:>7}  {spread:14}{aim}"


HEAD = _line("", "ours", "theirs", "ratio", "low to high", "target")


async def compare(peers: Sequence[Peer], seconds: float, minutes: float) -> int:
    """Runs the comparison. Returns the exit status, which is 1 if a system or row was skipped."""
    comparison = Comparison(seconds, minutes)
    stolen = StolenTime()
    print(f"{WAYS_TO_READ}\n{OURS.name}, durability of an acknowledged write: {OURS.durability}")
    try:
        for peer in peers:
            await comparison.beside(peer)
    finally:
        file = FOLDER / f"peers-{comparison.results.date.replace(':', '')}.json"
        comparison.results.write(file)
        if comparison.aims:
            print("\n".join(("", "Targets", HEAD, *comparison.aims)))
        print()
        for what in comparison.left_out:
            print(f"Left out: {what}")
        print(f"{stolen.sentence()}\nThe results are in {file}.")
    return 1 if comparison.left_out else 0


def main() -> int:
    names = {peer.system.name: peer for peer in PEERS}
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=names, action="append", help="compare only this system; repeatable")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="duration of a measurement [%(default)s]")
    parser.add_argument("--minutes", type=float, default=MINUTES, help="time limit for the run [%(default)s]")
    options = parser.parse_args()
    return run(compare([names[name] for name in options.only or names], options.seconds, options.minutes))


if __name__ == "__main__":
    run_program(main)
