"""Runs the programs under the faults, and returns the verdicts that need no search."""

import asyncio
import random
import shutil
import tempfile
from collections.abc import Coroutine
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import uvloop

from tests.chaos.checkers import Verdict, listed
from tests.chaos.faults import ADMIN_TOKEN
from tests.chaos.history.cache import CachePrograms
from tests.chaos.history.locks import LockPrograms
from tests.chaos.history.queues import DRAIN_SECONDS_MAX, QueuePrograms
from tests.chaos.history.recording import Recording
from tests.chaos.history.schedule import inject_until
from tests.chaos.history.sharing import Sharing
from tests.chaos.network.faults import KINDS, SERVED_WITHIN_SECONDS, NetworkFaults, network_faults
from tests.chaos.network.machines import OWN_ADDRESS, Machines
from tests.chaos.network.name_server import NameServer
from tests.chaos.network.nodes import CLIENT_PORT, REDIS_PORT, DeployedNodes
from tests.chaos.protocols import TOKEN, Subscriber, library_client
from tests.chaos.workload import Workload

FULL_SECONDS = 600
#: Programs of the library. Half of their messages and all their values need large packets.
LIBRARY_PROGRAMS = (
    ("send", "send_one", 0.1),
    ("receive", "subscribe", 0.01),
    ("lock", "lock", 0.2),
    ("increment", "read_and_increment", 0.2),
    ("put", "fill", 0.3),
)
#: A light run has every third program of the history test. An odd step keeps both readers and writers.
LIGHT_STEP = 3


def record(file: Path, seconds: float, seed: int, *, is_light: bool) -> tuple[Workload, list[Verdict]]:
    """Saves the operations in `file`, and the logs of the nodes next to it. Raises NoNamespaces."""
    machines = Machines(3)
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mufakat-network-")))
        stack.callback(lambda: [shutil.copy(log, file.parent) for log in home.glob("*.log")])
        names = stack.enter_context(NameServer(OWN_ADDRESS).running())
        nodes = DeployedNodes(home, machines)
        TOKEN.set(nodes.tokens["client"])
        ADMIN_TOKEN.set(nodes.tokens["admin"])
        addresses = {"library": nodes.by_name(CLIENT_PORT)}
        workload = Workload(addresses, seed, programs=LIBRARY_PROGRAMS, clients={"library": Subscriber})
        faults = NetworkFaults(nodes, machines, names, workload.stalled, random.Random(seed))
        stack.enter_context(nodes.running())
        recording = Recording(stack.enter_context(file.open("wb")), random.Random(seed))
        planned = network_faults(random.Random(seed))
        injecting = inject_until(faults, planned, lambda: recording.now_ns / 1e9 >= seconds)
        verdicts = uvloop.run(_load(nodes, recording, workload, injecting, LIGHT_STEP if is_light else 1))
    print(faults.sentence())
    served = f"clients were served within {SERVED_WITHIN_SECONDS:.0f} s in {faults.checked} long faults"
    verdicts.append(Verdict(not faults.outages, "; ".join(faults.outages) or served))
    is_complete = {each.kind for each in faults.done} == {*KINDS} and len(names.hits) == 2 and faults.checked > 0
    covered = f"each kind of fault has occurred; disturbed lookups: {listed(names.hits)}"
    verdicts.append(Verdict(is_complete or (False if seconds >= FULL_SECONDS else None), covered))
    return workload, verdicts


async def _load(
    nodes: DeployedNodes, recording: Recording, workload: Workload, faults: Coroutine[Any, Any, None], step: int
) -> list[Verdict]:
    http = nodes.by_name(CLIENT_PORT)
    protocols = {"http": http, "library": http, "redis": nodes.by_name(REDIS_PORT)}
    services = (
        LockPrograms(recording, http),
        QueuePrograms(recording, http),
        CachePrograms(recording, protocols, Sharing(nodes)),
    )

    async def record_under_faults() -> None:
        async with asyncio.TaskGroup() as tasks:
            for service in services:
                for position, program in enumerate(service.programs()):
                    program.close() if position % step else tasks.create_task(program)
            await faults
            recording.is_running = False

    async with library_client(http, timeout=30) as client:
        verdicts = await workload.run(client, record_under_faults(), DRAIN_SECONDS_MAX)
    async with asyncio.TaskGroup() as tasks:
        for service in services:
            tasks.create_task(service.finish())
    return verdicts
