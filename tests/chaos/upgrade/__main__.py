"""Gracefully restarts each node of a cluster in turn, and checks that no client program is affected.

    python -m tests.chaos.upgrade [--rounds 3] [--seed n] [--release COMMIT]    (`make chaos-upgrade FROM=COMMIT`)

With a release, the nodes start with its code, and the first round upgrades them. The programs use that release's
library and commands all the time.

The program prints a line for each restart. The final report lists errors and delays, with the allowed values in
parentheses. The exit code is 0 if no client was affected.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from bench.program import interrupt_on_signals
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.tools.launcher.inspection.waiting import wait_ready
from mufakat_server.services.tools.launcher.topology import Node
from tests.cluster.tools import COMMAND, ROOT, Cluster, call, running_cluster, wait_until
from tests.library.adapters import addresses_of
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, command_of

#: The range of the pause between two restarts. The programs work meanwhile, so that each restart meets their load.
CALM_SECONDS = (1.0, 3.0)


def disturb(running: Cluster, rounds: int, chance: random.Random) -> None:
    """Restarts each node `rounds` times."""
    print(f"All programs work, at log version {max(log_versions(running))}.", flush=True)
    for number in range(rounds):
        nodes = running.backend.topology.nodes
        for node in chance.sample(nodes, len(nodes)):
            time.sleep(chance.uniform(*CALM_SECONDS))
            print(f"Round {number + 1}, {restart(running, node)}.", flush=True)
    # The programs must also work through the change of the log version.
    wait_until(lambda: log_versions(running) == {KNOWN})
    time.sleep(chance.uniform(*CALM_SECONDS))


@contextmanager
def programs_running(checkout: Path, *arguments: object) -> Iterator[subprocess.Popen[str]]:
    """Runs `tests.chaos.upgrade.load` with the library of `checkout`, and waits until all its programs work."""
    clients = checkout / "clients" / "python"
    with subprocess.Popen(
        [sys.executable, "-m", "tests.chaos.upgrade.load", *map(str, arguments)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(clients)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        # A second Ctrl-C would keep the process from stopping its own subprocesses.
        start_new_session=True,
    ) as load:
        try:
            library = load.stdout.readline().strip()
            assert library, "the programs have not started"
            assert Path(library).samefile(clients / "mufakat"), f"the programs use {library}"
            yield load
        finally:
            load.send_signal(signal.SIGINT)


def restart(running: Cluster, node: Node) -> str:
    """Restarts a node like `mufakat restart`, waits until it is ready, and returns a summary."""
    began_s = time.monotonic()
    how = "killed, since it did not stop" if running.backend.restart(node) else "stopped"
    stopped_s = time.monotonic()
    ready_s, _ = wait_ready(running.backend, [node])
    return f"{node.id}: {how} in {stopped_s - began_s:.1f} s, ready {ready_s:.1f} s later"


def log_versions(running: Cluster) -> set[int]:
    return {group["version"] for port in running.ports() for group in call(port, "/status")[1]["groups"].values()}


def campaign(folder: Path, seed: int, rounds: int, *, has_commands: bool, release: str = "") -> tuple[bool, str]:
    """Starts a cluster and performs one run. Returns whether no program was affected, and the report."""
    checkout = folder / "old" if release else ROOT
    if release:
        check_out(release, checkout)
    with running_cluster(folder, serve_command=(*(command_of(checkout) if release else COMMAND), "serve")) as first:
        upgraded = replace(first.surroundings, serve_command=(*COMMAND, "serve"))
        running = Cluster(upgraded, upgraded.require_backend(), first.port_offset)
        with programs_running(checkout, addresses_of(running), folder, seed, *["--commands"] * has_commands) as load:
            disturb(running, rounds, random.Random(seed))
            report, _ = load.communicate()
        return load.returncode == 0, report


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.upgrade")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--release", choices=[FLOOR_RELEASE], default="")
    options = parser.parse_args()
    seed = random.randrange(1_000_000) if options.seed is None else options.seed
    interrupt_on_signals()
    folder = Path(tempfile.mkdtemp(prefix="mufakat-upgrade-"))
    print(f"Seed {seed}, {options.rounds} rounds, in {folder}.", flush=True)
    try:
        is_good, report = campaign(folder, seed, options.rounds, has_commands=True, release=options.release)
    except KeyboardInterrupt:
        shutil.rmtree(folder)
        return 130
    print(report, end="")
    if not is_good:
        print(f"What nodes and programs wrote is kept in {folder}.")
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
