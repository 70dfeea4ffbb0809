"""Compares Mufakat with etcd, Redis and RabbitMQ on this host, under the same load, and prints the table.

    python -m bench.peers [--only "etcd 3.5"] [--seconds 1] [--rounds 5]      (`make bench-peers`)

A system that is missing and cannot be installed is skipped, and the exit status is then 1.
"""

import argparse

from bench.__main__ import print_scenario
from bench.program import run_program
from bench.results import Effort
from bench.scenarios import PEERS, beside


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=PEERS, action="append", help="compare only this system; repeatable")
    parser.add_argument("--seconds", type=float, default=Effort().seconds, help="duration of a run [%(default)s]")
    parser.add_argument("--rounds", type=int, default=Effort().rounds, help="runs of each figure [%(default)s]")
    options = parser.parse_args()
    return print_scenario(beside(*options.only or PEERS), Effort(rounds=options.rounds, seconds=options.seconds))


if __name__ == "__main__":
    run_program(main)
