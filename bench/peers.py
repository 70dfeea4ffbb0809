"""Mufakat beside etcd, NATS, Redis, RabbitMQ and moto on this machine, under the same load: ratios with their spread.

    python -m bench.peers [--only "NATS 2.15"] [--seconds 0.8] [--minutes 10]      (`make bench-peers`)

One of them runs at a time, beside three nodes of ours. Both take turns: ours, theirs, theirs, ours, and so on. Each
turn of ours is divided by the one of theirs beside it. The ratio of a row is the median of these, and the row shows
the lowest and the highest, too. What is not here and cannot be installed is left out.
"""

import argparse
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace

from bench.comparisons import PEERS, Peer, Row
from bench.host import StolenTime
from bench.measure import measure
from bench.program import run_program
from bench.results import FOLDER, Point, begin_run
from bench.scenarios import Case
from bench.systems.mufakat import GROUPS, Mufakat, led_by_the_first
from bench.systems.programs import Missing
from bench.users import Address, Refused
from mufakat_server.common.runtime import run

OURS = Mufakat()
NODES = 3
SECONDS = 0.8
MINUTES = 10.0
#: Of rows with an aim, and of the others.
ROUNDS_OF_AIMS, ROUNDS = 9, 5

WAYS_TO_READ = """\
One user: how long the work takes, at the median and at the 99th percentile. A ratio below 1 is good for us.
More users: how much they get done in a second. A ratio above 1 is good for us.
"""


class Comparison:
    """One run. It ends after so many minutes, whatever is left.

    Args: seconds: of each turn.
    """

    def __init__(self, seconds: float, minutes: float) -> None:
        self.results = begin_run(seconds=seconds)
        #: What could not be measured, and why.
        self.left_out: list[str] = []
        #: The rows of what we want to reach, as they were shown.
        self.aims: list[str] = []
        self._seconds = seconds
        self._end = time.monotonic() + 60 * minutes

    async def beside(self, peer: Peer) -> None:
        """Start both, and show row after row."""
        name, durability = peer.system.name, peer.system.durability
        if time.monotonic() > self._end:
            self.left_out.append(f"{name}: no time was left")
            return
        self.results.settings[name] = durability
        print(f"\n{name}, when it says yes: {durability}\n{HEAD}", flush=True)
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
            print(f"  {point.system} did not do all, {point.failures} times: {point.failure[-120:]}")

    async def _turns(
        self, row: Row, peer: Peer, ours: Sequence[Address], theirs: Sequence[Address]
    ) -> list[tuple[Point, ...]]:
        """What each round has measured: of ours, and of theirs if there are any."""
        case = Case(
            scenario=row.name, work=row.ours, users=row.users, value_bytes=row.value_bytes, spread=row.spread,
            way=peer.our_way,
        )  # fmt: skip
        sides = [
            # Who leads may have changed.
            (OURS, led_by_the_first(ours, GROUPS[row.ours]), case),
            (peer.system, theirs, replace(case, work=row.theirs, way=peer.way)),
        ][: 2 if theirs else 1]
        pairs: list[tuple[Point, ...]] = []
        for turn in range(1, (ROUNDS_OF_AIMS if row.aim else ROUNDS) + 1):
            points = [await measure(*side, seconds=self._seconds, turn=turn) for side in sides]
            pairs.append(tuple(points if turn % 2 else reversed(points)))
            sides.reverse()
        return pairs


def _start(peer: Peer, stack: ExitStack) -> Sequence[Address]:
    """Where theirs are reached: nowhere if they are not installed, and ours may be measured alone."""
    try:
        return stack.enter_context(peer.system.running(NODES))
    except Missing as error:
        if not peer.is_optional:
            raise
        print(f"Ours alone: {error}")
        return ()


def show(row: Row, pairs: Sequence[tuple[Point, ...]]) -> str:
    """One line of the table."""
    if len(pairs[0]) == 1:
        return _line(row.name, _figure(row, [ours for (ours,) in pairs]), "", "", "", row.aim)
    ratios = [
        our.p50 / their.p50 if row.users == 1 else our.per_second / their.per_second for our, their in pairs
    ]
    ours, theirs = (_figure(row, points) for points in zip(*pairs, strict=True))
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    return _line(row.name, ours, theirs, f"{statistics.median(ratios):.2f}", spread, row.aim)


def _figure(row: Row, points: Sequence[Point]) -> str:
    """Of one side: the median of its turns."""
    if row.users > 1:
        return f"{statistics.median(point.per_second for point in points):,.0f} /s"
    p50 = statistics.median(point.p50 for point in points)
    p99 = statistics.median(point.p99 for point in points)
    return f"{p50 * 1000:.2f}, {p99 * 1000:.2f} ms"


def _line(name: str, ours: str, theirs: str, ratio: str, spread: str, aim: str) -> str:
    return f"{name:62}{ours:>16}{theirs:>16}{ratio:>7}  {spread:14}{aim}"


HEAD = _line("", "ours", "theirs", "ratio", "low to high", "wanted")


async def compare(peers: Sequence[Peer], seconds: float, minutes: float) -> int:
    """Exit status: 1 if something was left out."""
    comparison = Comparison(seconds, minutes)
    stolen = StolenTime()
    print(f"{WAYS_TO_READ}\n{OURS.name}, when it says yes: {OURS.durability}")
    try:
        for peer in peers:
            await comparison.beside(peer)
    finally:
        file = FOLDER / f"peers-{comparison.results.date.replace(':', '')}.json"
        comparison.results.write(file)
        if comparison.aims:
            print("\n".join(("", "What we want to reach", HEAD, *comparison.aims)))
        print()
        for what in comparison.left_out:
            print(f"Left out: {what}")
        print(f"{stolen.sentence()}\nThe results are in {file}.")
    return 1 if comparison.left_out else 0


def main() -> int:
    names = {peer.system.name: peer for peer in PEERS}
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=names, action="append", help="one of them; it may be said again")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="of each turn; as it is: %(default)s")
    parser.add_argument("--minutes", type=float, default=MINUTES, help="after which no row begins; %(default)s")
    options = parser.parse_args()
    return run(compare([names[name] for name in options.only or names], options.seconds, options.minutes))


if __name__ == "__main__":
    run_program(main)
