"""Measures the effect of network latency and slow disks on writes and elections.

    python -m bench.faults.network [--seconds 4] [--case 200/0] [--setting VARIABLE=VALUE]
    (`make bench-network`, as root)

Three lock nodes run in network namespaces. The delay applies only between nodes, not to clients. Each case measures
lock acquires with one client per node and with 64 clients, the number of elections during the load, and the write
outage after the leader is killed.
"""

import argparse
import asyncio
import itertools
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.faults.delayed_namespaces import SlowNetworks
from bench.faults.namespaces import NoNamespaces
from bench.faults.slow_sync import set_sync
from bench.formats import table
from bench.nodes import Nodes
from bench.program import run_program
from bench.systems import LOCK_ACQUIRE
from bench.systems.mufakat import Mufakat
from bench.users import connected, do_work
from mufakat_cli.bench.tally import Tally
from mufakat_server.services.tools.launcher.access import call
from mufakat_server.services.tools.launcher.node_client import NodeClient

#: (round-trip time, fsync time) in milliseconds. Cases without network delay run first, because the delay links
#: always add some latency once they are installed.
CASES = ((0, 0), (0, 5), (0, 20), (0, 100), (0, 200), (0, 400), (2, 0), (10, 0), (50, 0), (100, 0), (200, 0))
PORT = 8000
CLIENTS = 64
GIVE_UP_SECONDS = 30.0
HEADINGS = ("round trip", "sync", "one write: p50", "p99", f"{CLIENTS} clients", "p99", "elections", "after SIGKILL")

_keys = itertools.count()


def leader(nodes: Nodes) -> tuple[int, int]:
    """Returns the current term and the index of its leader."""
    give_up = time.monotonic() + GIVE_UP_SECONDS
    while time.monotonic() < give_up:
        for number, address in enumerate(nodes.addresses):
            told = NodeClient(address).fetch_status()
            if not isinstance(told, str) and told.groups["lock"].role == "leader":
                return told.groups["lock"].term, number
    raise TimeoutError("the group has no leader")


def without_leader(nodes: Nodes) -> str:
    """Kills the leader. Returns the formatted time until another node acknowledges a write."""
    _, number = leader(nodes)
    others = [address for address in nodes.addresses if address != nodes.addresses[number]]
    nodes.kill(number)
    began = time.monotonic()
    body = {"key": f"after {next(_keys)}", "client_id": "bench"}
    for address in itertools.cycle(others):
        if call(address, "/lock/acquire", body)[0] == 200:
            break
        if time.monotonic() > began + GIVE_UP_SECONDS:
            return f"more than {GIVE_UP_SECONDS:.0f} s"
    return f"{(time.monotonic() - began) * 1000:.0f} ms"


async def loaded(nodes: Nodes, count: int, seconds: float) -> Tally:
    async with connected(nodes.addresses, Mufakat(), count) as users:
        return await do_work(users, partial(Mufakat.works[LOCK_ACQUIRE], b""), seconds)


def measure(nodes: Nodes, seconds: float) -> list[str]:
    """Returns the measured cells of one table row. Restarts the killed leader before it returns."""
    term, _ = leader(nodes)
    alone, many = (asyncio.run(loaded(nodes, users, seconds)) for users in (len(nodes.addresses), CLIENTS))
    elections = leader(nodes)[0] - term
    failed = f" ({many.failures} failed)" if many.failures else ""
    cells = [
        f"{alone.percentile(0.5) * 1000:.0f} ms",
        f"{alone.percentile(0.99) * 1000:.0f} ms",
        f"{many.per_second:,.0f}/s{failed}",
        f"{many.percentile(0.99) * 1000:.0f} ms",
        str(elections),
        without_leader(nodes),
    ]
    for number, process in enumerate(nodes.processes):
        if process is None:
            nodes.start(number)
    return cells


def case(text: str) -> tuple[int, int]:
    round_trip_ms, _, sync_ms = text.partition("/")
    return int(round_trip_ms), int(sync_ms)


def main() -> int:
    parser = argparse.ArgumentParser(description="Measures writes and elections with slow networks and disks.")
    parser.add_argument("--seconds", type=float, default=4.0, help="Duration of each load.")
    parser.add_argument(
        "--setting", action="append", default=[], metavar="VARIABLE=VALUE", help="A setting of the nodes."
    )
    parser.add_argument(
        "--case", type=case, action="append", metavar="ROUND_TRIP/SYNC", help="Custom delays in milliseconds."
    )
    options = parser.parse_args()
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mufakat-network-")))
        sync = home / "sync-ms"
        set_sync(sync, 0)
        try:
            networks = stack.enter_context(SlowNetworks(3))
        except NoNamespaces as reason:
            print(f"This cannot be measured here: {reason}.")
            return 1
        slow = (sys.executable, "-m", "bench.faults.slow_sync", str(sync))
        nodes = Nodes(
            home,
            [(host, PORT) for host in networks.hosts],
            prefixes=[(*prefix, *slow) for prefix in networks.prefixes],
            MUFAKAT_GROUPS="lock",
            **dict(each.split("=", 1) for each in options.setting),
        )
        stack.enter_context(nodes.running())
        print(table(HEADINGS, []), flush=True)
        for round_trip_ms, sync_ms in options.case or CASES:
            if round_trip_ms:
                networks.set_round_trip(round_trip_ms)
            set_sync(sync, sync_ms)
            nodes.wait_ready()
            cells = [f"{round_trip_ms} ms", f"{sync_ms} ms", *measure(nodes, options.seconds)]
            print(f"| {' | '.join(cells)} |", flush=True)
    return 0


if __name__ == "__main__":
    run_program(main)
