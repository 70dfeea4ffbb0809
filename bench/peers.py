"""Compares Mufakat with etcd, Redis and RabbitMQ on this host, under the same load.

    python -m bench.peers [--only "etcd 3.5"] [--seconds 0.8] [--rounds 5]      (`make bench-peers`)

One other system runs at a time, next to three Mufakat nodes. The two are measured alternately, and each pair of
measurements gives a ratio. A system that is missing and cannot be installed is skipped.
"""

import argparse
from collections.abc import Sequence
from itertools import product

from bench.measure import alternate
from bench.program import run_program
from bench.report import peers_table
from bench.results import Point, recording
from bench.scenarios import PEER_USERS, Case
from bench.systems import System
from bench.systems.etcd import Etcd
from bench.systems.mufakat import Mufakat
from bench.systems.programs import Missing
from bench.systems.rabbitmq import RabbitMQ
from bench.systems.redis import Redis
from bench.users import Refused
from mufakat_server.common.system.runtime import run

NODES = 3
PEERS = (Etcd(), Redis(replicated=False), Redis(replicated=True), RabbitMQ())


async def beside(peer: System, rounds: int, seconds: float) -> list[Point]:
    """Starts `peer` and Mufakat, and measures every operation that `peer` supports."""
    points: list[Point] = []
    with peer.running(NODES) as theirs, Mufakat().running(NODES) as ours:
        for work, users in product(peer.works, PEER_USERS):
            case = Case(scenario=peer.name, work=work, users=users)
            for pair in await alternate((Mufakat(), ours), (peer, theirs), case, rounds, seconds):
                points += pair
    return points


async def compare(peers: Sequence[System], rounds: int, seconds: float) -> int:
    """Returns the exit status, which is 1 if a system was skipped."""
    status = 0
    with recording("peers", seconds) as points:
        for peer in peers:
            print(f"Measuring {peer.name}.", flush=True)
            try:
                points += await beside(peer, rounds, seconds)
            except (Missing, Refused, OSError) as error:
                print(f"{peer.name} is skipped: {error}")
                status = 1
        print(f"\n{peers_table(points)}\n\nA ratio above 1 means that Mufakat is faster.")
    return status


def main() -> int:
    names = {peer.name: peer for peer in PEERS}
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=names, action="append", help="compare only this system; repeatable")
    parser.add_argument("--seconds", type=float, default=0.8, help="duration of a measurement [%(default)s]")
    parser.add_argument("--rounds", type=int, default=5, help="measurements per system and row [%(default)s]")
    options = parser.parse_args()
    return run(compare([names[name] for name in options.only or names], options.rounds, options.seconds))


if __name__ == "__main__":
    run_program(main)
