"""Gracefully restarts each node of a cluster in turn, and checks that no client program is affected.

    python -m tests.chaos.upgrade [--rounds 3] [--seed n] [--release COMMIT]    (`make chaos-upgrade FROM=COMMIT`)

With a release, the nodes start with its code, and the first round upgrades them.

The program prints a line for each restart. The final report lists errors and delays, with the allowed values in
parentheses. The exit code is 0 if no client was affected.
"""

import argparse
import asyncio
import os
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import mufakat
from bench.program import interrupt_on_signals
from mufakat_server.common.system.runtime import Background
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.tools.launcher.inspection.waiting import wait_ready
from mufakat_server.services.tools.launcher.topology import Node
from tests.chaos.upgrade import programs
from tests.chaos.upgrade.checker import DEAD, UNDONE, Checker
from tests.chaos.upgrade.jobs import JOURNAL_VARIABLE
from tests.chaos.upgrade.programs import Run, keep
from tests.chaos.upgrade.senders import COMMANDS, IN_PROCESS, QueueSetup, sends
from tests.cluster.tools import COMMAND, Cluster, call, running_cluster, wait_until
from tests.helpers import eventually
from tests.library.adapters import addresses_of
from tests.released import NEWEST
from tests.released.checkout import check_out, command_of

#: The programs that do not consume a queue, with one entry for each instance.
OTHERS = (
    *(programs.polls_empty_queue,) * 3,
    programs.waits_for_held_lock,
    *(programs.waits_for_lock,) * 3,
    *(programs.holds_lock_long,) * 2,
    *(programs.tries_lock,) * 2,
    *(programs.watches,) * 3,
    *(programs.calls_cached,) * 3,
)
#: The range of the pause between two restarts.
CALM_SECONDS = (1.0, 3.0)
#: Time limit for the slowest program to start.
BEGIN_SECONDS_MAX = 60.0
#: An undelivered message is redelivered after at most 30 s, and must then be processed.
DRAIN_SECONDS_MAX = 45.0


async def disturb(run: Run, running: Cluster, rounds: int, queues: Sequence[QueueSetup]) -> None:
    """Restarts each node `rounds` times while all programs run."""
    chance, senders, others = run.chance(), Background(), Background()
    try:
        await begin(run, queues, senders, others)
        print(f"All programs work, at log version {max(await asyncio.to_thread(log_versions, running))}.", flush=True)
        for number in range(rounds):
            nodes = running.backend.topology.nodes
            for node in chance.sample(nodes, len(nodes)):
                await asyncio.sleep(chance.uniform(*CALM_SECONDS))
                told = await asyncio.to_thread(restart, running, node)
                print(f"Round {number + 1}, {told}.", flush=True)
        # The programs must also work through the change of the log version.
        await asyncio.to_thread(wait_until, lambda: log_versions(running) == {KNOWN})
        await asyncio.sleep(chance.uniform(*CALM_SECONDS))
        await senders.stop()
        await check_final_state(run)
    finally:
        await senders.stop()
        await others.stop()


async def begin(run: Run, queues: Sequence[QueueSetup], senders: Background, others: Background) -> None:
    """Starts all programs and waits until every queue has an active consumer."""
    async with mufakat.connect(run.nodes) as client:
        # In this queue, a single lost delivery turns the message into a dead letter.
        await client.ask("queue.config", {"queue": "idle", "max_deliveries": 1})
    others.start("read", run.judge.read(run.journal))
    for program in OTHERS:
        others.start(program.__name__, keep(run, program.__name__, program))
    senders.start("writes", keep(run, "writes", programs.writes))
    for setup in queues:
        name = setup.queue
        for program in setup.consumers:
            others.start(name, keep(run, name, program, name))
        for seconds in setup.seconds:
            senders.start(name, keep(run, f"sender to {name}", sends(setup, seconds)))
    for setup in queues:
        await eventually(partial(run.judge.is_consumed, setup.queue), BEGIN_SECONDS_MAX)
    run.judge.begin()


def restart(running: Cluster, node: Node) -> str:
    """Restarts a node like `mufakat restart`, waits until it is ready, and returns a summary."""
    began_s = time.monotonic()
    how = "killed, since it did not stop" if running.backend.restart(node) else "stopped"
    stopped_s = time.monotonic()
    ready_s, _ = wait_ready(running.backend, [node])
    return f"{node.id}: {how} in {stopped_s - began_s:.1f} s, ready {ready_s:.1f} s later"


def log_versions(running: Cluster) -> set[int]:
    return {group["version"] for port in running.ports() for group in call(port, "/status")[1]["groups"].values()}


async def check_final_state(run: Run) -> None:
    """Waits for the remaining jobs after the senders have stopped, and reports unfinished jobs and late watches."""
    with suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_SECONDS_MAX):
            for job in run.judge.undone:
                await job.done.wait()
    for watcher in run.told:
        run.on_watching(watcher)
    async with mufakat.connect(run.nodes) as client:
        for job in run.judge.undone:
            is_dead = not job.begun_s and await client.queue(job.queue).dead.list(contains=job.id)
            run.judge.find(DEAD if is_dead else UNDONE, job.id)


def campaign(folder: Path, seed: int, rounds: int, queues: Sequence[QueueSetup], release: str = "") -> Checker:
    """Starts a cluster, performs one run, and returns the judge with the results."""
    if release:
        check_out(release, folder / "old")
    command = command_of(folder / "old") if release else COMMAND
    with running_cluster(folder, serve_command=(*command, "serve")) as first:
        upgraded = replace(first.surroundings, serve_command=(*COMMAND, "serve"))
        running = Cluster(upgraded, upgraded.require_backend(), first.port_offset)
        run = Run(addresses_of(running), folder, seed)
        run.journal.touch()
        os.environ[JOURNAL_VARIABLE] = str(run.journal)
        asyncio.run(disturb(run, running, rounds, queues))
        return run.judge


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.upgrade")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--release", choices=[NEWEST], default="")
    options = parser.parse_args()
    seed = random.randrange(1_000_000) if options.seed is None else options.seed
    interrupt_on_signals()
    folder = Path(tempfile.mkdtemp(prefix="mufakat-upgrade-"))
    print(f"Seed {seed}, {options.rounds} rounds, in {folder}.", flush=True)
    try:
        judge = campaign(folder, seed, options.rounds, (*IN_PROCESS, *COMMANDS), options.release)
    except KeyboardInterrupt:
        shutil.rmtree(folder)
        return 130
    print(judge.report())
    if not judge.is_good:
        print(f"What nodes and programs wrote is kept in {folder}.")
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
