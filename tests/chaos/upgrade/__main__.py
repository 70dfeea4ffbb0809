"""Every node of a cluster is restarted in good order, in turn, under programs of all kinds, and none is to notice.

    python -m tests.chaos.upgrade [--rounds 3] [--seed n]            (`make chaos-upgrade ROUNDS=n SEED=n`)

It prints a line for each node that was restarted, and at the end what disturbed the programs, with what may be in
brackets. The exit code is 0 if nothing did.
"""

import argparse
import asyncio
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import mufakat
from mufakat_server.common.runtime import Background
from mufakat_server.services.launcher.topology import Node
from mufakat_server.services.launcher.waiting import wait_ready
from tests.chaos.upgrade import programs
from tests.chaos.upgrade.jobs import JOURNAL_VARIABLE
from tests.chaos.upgrade.judge import DEAD, UNDONE, Judge
from tests.chaos.upgrade.programs import Run, keep
from tests.chaos.upgrade.senders import COMMANDS, IN_PROCESS, Staffed, sends
from tests.cluster.tools import Cluster, running_cluster
from tests.helpers import eventually
from tests.library.adapters import addresses_of

#: Programs that consume no queue, and how many there are of each.
OTHERS = (
    *(programs.takes_in_vain,) * 3,
    programs.waits_for_lock_in_vain,
    *(programs.waits_for_lock,) * 3,
    *(programs.holds_lock_long,) * 2,
    *(programs.tries_lock,) * 2,
    *(programs.watches,) * 3,
    *(programs.calls_cached,) * 3,
)
#: Between two restarts.
CALM_SECONDS = (1.0, 3.0)
#: Until the slowest program works.
BEGIN_SECONDS_MAX = 60.0
#: A message that was given to nobody comes again after 30 s at most, and is done then.
DRAIN_SECONDS_MAX = 45.0


async def disturb(run: Run, running: Cluster, rounds: int, queues: Sequence[Staffed]) -> None:
    """Restart each node so many times while all programs are busy."""
    chance, senders, others = run.chance(), Background(), Background()
    try:
        await begin(run, queues, senders, others)
        for number in range(rounds):
            nodes = running.backend.topology.nodes
            for node in chance.sample(nodes, len(nodes)):
                await asyncio.sleep(chance.uniform(*CALM_SECONDS))
                told = await asyncio.to_thread(restart, running, node)
                print(f"Round {number + 1}, {told}.", flush=True)
        await senders.stop()
        await see_end(run)
    finally:
        await senders.stop()
        await others.stop()


async def begin(run: Run, queues: Sequence[Staffed], senders: Background, others: Background) -> None:
    """Start all programs, and wait until each queue is consumed."""
    async with mufakat.connect(run.nodes) as client:
        # There, a message that is given to nobody is a dead letter at once.
        await client.ask("queue.config", {"queue": "idle", "max_deliveries": 1})
    others.start("read", run.judge.read(run.journal))
    for program in OTHERS:
        others.start(program.__name__, keep(run, program.__name__, program))
    senders.start("writes", keep(run, "writes", programs.writes))
    for staffed in queues:
        name = staffed.queue
        for program in staffed.consumers:
            others.start(name, keep(run, name, program, name))
        for seconds in staffed.seconds:
            senders.start(name, keep(run, f"sender to {name}", sends(staffed, seconds)))
    for staffed in queues:
        await eventually(partial(run.judge.is_consumed, staffed.queue), BEGIN_SECONDS_MAX)
    run.judge.begin()
    print("All programs work.", flush=True)


def restart(running: Cluster, node: Node) -> str:
    """What `mufakat stop` and `mufakat start` do, until the node is ready again."""
    began_s = time.monotonic()
    how = "killed, since it did not stop" if running.backend.stop(node) else "stopped"
    stopped_s = time.monotonic()
    running.backend.start(node)
    ready_s, _ = wait_ready(running.backend, [node])
    return f"{node.id}: {how} in {stopped_s - began_s:.1f} s, ready {ready_s:.1f} s later"


async def see_end(run: Run) -> None:
    """Nothing is sent any more: what is not done or told by now never will be."""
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


def campaign(folder: Path, seed: int, rounds: int, queues: Sequence[Staffed]) -> Judge:
    """One run, with its cluster."""
    with running_cluster(folder) as running:
        run = Run(addresses_of(running), folder, seed)
        run.journal.touch()
        os.environ[JOURNAL_VARIABLE] = str(run.journal)
        asyncio.run(disturb(run, running, rounds, queues))
        return run.judge


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.upgrade")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seed", type=int, default=None)
    options = parser.parse_args()
    seed = random.randrange(1_000_000) if options.seed is None else options.seed
    # `kill` ends it as Ctrl-C does, with all that it has started; and so also where a shell lets it ignore Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    folder = Path(tempfile.mkdtemp(prefix="mufakat-upgrade-"))
    print(f"Seed {seed}, {options.rounds} rounds, in {folder}.", flush=True)
    try:
        judge = campaign(folder, seed, options.rounds, (*IN_PROCESS, *COMMANDS))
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
