"""Starts three nodes, and records the operations of the programs while the faults run."""

import asyncio
import random
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import uvloop

from bench.nodes import Nodes
from tests.chaos.faults import Faults, faulty_nodes
from tests.chaos.history.cache import CachePrograms
from tests.chaos.history.locks import LockPrograms
from tests.chaos.history.queues import QueuePrograms
from tests.chaos.history.recording import Recording
from tests.chaos.history.schedule import FaultsForAnyUser, PlannedFault, inject_until
from tests.chaos.history.sharing import Sharing
from tests.chaos.soak.settings import GROUPS
from tests.chaos.soak.settings import SETTINGS as SOAK_SETTINGS

FIRST_PORT = 13_360
REDIS_PORTS = (13_370, 13_371, 13_372)
SETTINGS = {
    **SOAK_SETTINGS,
    # The busy phases of the cache's programs exceed this value, and the quiet ones fall below a quarter of it.
    "MUFAKAT_CACHE_SHARING_READS_MIN": "20",
    # Most restarts then begin with a snapshot.
    "MUFAKAT_SNAPSHOT_ENTRIES": "2000",
}
PROGRESS_SECONDS = 30


class Goal(NamedTuple):
    """A run ends when it has reached all of these."""

    seconds: float = 0
    #: The number of successful operations. Porcupine checks them all, and most of the others.
    successes: int = 0
    faults: int = 0

    def progress(self, recording: Recording, faults: Faults) -> float:
        """Returns 1 or more if the goal is reached."""
        reached = (recording.now_ns / 1e9, recording.successes, len(faults.done))
        return min(done / wanted for done, wanted in zip(reached, self, strict=True) if wanted)


class Run(NamedTuple):
    file: Path
    faults: Faults
    sharing: Sharing


def record(
    folder: Path,
    planned: Iterator[PlannedFault],
    goal: Goal,
    seed: int,
    groups: Sequence[str] = GROUPS,
    **options: str,
) -> Run:
    """Replaces `folder`, and saves the operations and the logs of the nodes there. `Nodes` gets the `options`."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    redis_ports = REDIS_PORTS if "cache" in groups else ()
    settings = {**SETTINGS, "MUFAKAT_GROUPS": ",".join(groups), **options}
    with faulty_nodes(FIRST_PORT, redis_ports, **settings) as (nodes, networks):
        faults = FaultsForAnyUser(nodes, networks, random.Random(seed))
        run = Run(folder / "operations.jsonl", faults, Sharing(nodes))
        try:
            with run.file.open("wb") as file:
                uvloop.run(_load(nodes, run, Recording(file, random.Random(seed)), planned, goal, groups))
        finally:
            for node_id in nodes.ids:
                shutil.copy(nodes.home / f"{node_id}.log", folder)
    return run


async def _load(
    nodes: Nodes, run: Run, recording: Recording, planned: Iterator[PlannedFault], goal: Goal, groups: Sequence[str]
) -> None:
    redis = [(host, port) for (host, _), port in zip(nodes.addresses, REDIS_PORTS, strict=True)]
    protocols = {"http": nodes.addresses, "library": nodes.addresses, "redis": redis}
    services = {
        "lock": LockPrograms(recording, nodes.addresses),
        "queue": QueuePrograms(recording, nodes.addresses),
        "cache": CachePrograms(recording, protocols, run.sharing),
    }
    async with asyncio.TaskGroup() as tasks:
        for group in groups:
            for program in services[group].programs():
                tasks.create_task(program)
        if "cache" in groups:
            tasks.create_task(run.sharing.watch(recording))
        progress = tasks.create_task(_show_progress(recording, run.faults, goal))
        await inject_until(run.faults, planned, lambda: goal.progress(recording, run.faults) >= 1)
        recording.is_running = False
        progress.cancel()
    async with asyncio.TaskGroup() as tasks:
        for group in groups:
            tasks.create_task(services[group].finish())


async def _show_progress(recording: Recording, faults: Faults, goal: Goal) -> None:
    while True:
        await asyncio.sleep(PROGRESS_SECONDS)
        counts = f"{recording.successes:,} successful operations, {len(faults.done)} faults"
        print(
            f"{recording.now_ns / 1e9:5.0f} s  {min(1, goal.progress(recording, faults)):.0%} done: {counts}",
            flush=True,
        )
