"""Compares Mufakat with etcd and NATS on this host, each through its own fastest protocol, and prints the table.

    python -m bench.peers [--only etcd] [--seconds 3] [--rounds 5]      (`make bench-peers`)

`--only` can also name Redis or RabbitMQ, which the Python generator loads. A system that is missing and cannot be
installed is skipped, and the exit status is then 1.
"""

import argparse

from bench.__main__ import print_scenario
from bench.program import run_program
from bench.report.peers import ratio_table
from bench.results import Effort, new_section
from bench.scenarios import NATIVE_PEERS, OTHER_PEERS, WANTED, beside, of_peer
from bench.sections.load import measure_peers


def peers_named(text: str) -> list[str]:
    """Accepts a full name, or a product with any version. Raises ArgumentTypeError for other text."""
    known = (*NATIVE_PEERS, *OTHER_PEERS)
    product = text.lower().partition(" ")[0]
    found = [text] if text in known else [name for name in known if name.lower().partition(" ")[0] == product]
    if not found:
        raise argparse.ArgumentTypeError(f"choose from {', '.join(known)}")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__.splitlines()[0])
    parser.add_argument("--only", type=peers_named, action="extend", help="compare only this system; repeatable")
    parser.add_argument("--seconds", type=float, default=Effort().native_seconds, help="of a run [%(default)s]")
    parser.add_argument("--rounds", type=int, default=Effort().rounds, help="runs of each figure [%(default)s]")
    options = parser.parse_args()
    if options.seconds <= 0 or options.rounds <= 0:
        parser.error("all numbers must be above 0")
    effort = Effort(rounds=options.rounds, seconds=options.seconds, native_seconds=options.seconds)
    peers, status = options.only or NATIVE_PEERS, 0
    if cases := [case for case in WANTED if of_peer(case).system in peers]:
        section = new_section(effort)
        measure_peers(section, cases)
        print(f"\n{ratio_table(section, cases)}\n\nThe nodes ran on Python {section.machine.python}.")
        status = int(bool(section.problems))
    if others := [name for name in peers if name in OTHER_PEERS]:
        status |= print_scenario(beside(*others), effort)
    return status


if __name__ == "__main__":
    run_program(main)
