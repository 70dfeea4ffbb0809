"""Measures the delay of 100,000 schedules that are due in the same minute, and the effect on other clients.

    python -m bench.costs.schedules [--schedules N] [--expressions N] [--kill]

Three queue nodes run on this host. They start from a backup that contains the schedules, because 100,000 requests
would take longer than the measurement. A second client enqueues messages in another queue, one at a time.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from aiohttp import ClientError, ClientSession, ClientTimeout

from bench.nodes import Nodes
from bench.program import run_program
from bench.steal_time import StolenTime
from bench.systems.mufakat import free_addresses, leader_first
from bench.users import Address
from mufakat_server.common.runtime import run
from mufakat_server.raft.core.types import Configuration, SnapshotMeta
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead
from mufakat_server.services.offline.restore import load_backup, write_group
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.schedules.commands import Schedule
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.machine import ReplicatedMachine

SCHEDULES = 100_000
#: Number of distinct cron expressions.
EXPRESSIONS = 100
#: Hours of a day, excluding the hour that is due.
HOURS = 23
QUEUE = "due"
MINUTE_MS = 60_000
#: Startup time of the nodes: a fixed part, and a part per schedule.
START_MS, START_MS_PER_SCHEDULE = 15_000, 0.1
#: Polling interval for the message count.
LOOK_S = 0.02
#: Duration of the other client's baseline measurement, and of the final wait for duplicate messages.
REST_S = 3.0
#: Deadline for all messages, counted from the due time.
GIVE_UP_S = 180.0
#: Targets for the delay of the last message and for the latency of the other client.
LAST_S_MAX, WAIT_S_MAX = 10.0, 0.1


def write_backup(file: Path, schedules: int, expressions: int, due_ms: int) -> None:
    """Writes a backup of a queue group whose schedules are all due at `due_ms`."""
    machine = ReplicatedMachine(QueueMachine)
    due = time.gmtime(due_ms // 1000)
    # Every expression matches the due time. A second minute and a second hour make the expressions distinct.
    crons = [
        f"{due.tm_min},{(due.tm_min + 1 + number // HOURS) % 60} "
        f"{due.tm_hour},{(due.tm_hour + 1 + number % HOURS) % 24} * * *"
        for number in range(expressions)
    ]
    since_ms = round(time.time() * 1000)
    for index in range(1, schedules + 1):
        cron = crons[index % expressions]
        said = Schedule(f"schedule-{index}", QUEUE, b"%d" % index, 0, 0, 0, cron, "UTC", 0, "none", since_ms, due_ms)
        machine.apply(ApplyContext(index, 1), encode_command(said))
    place = SnapshotMeta(schedules, 1, 1, Configuration(("node1",)))
    encoder = BackupEncoder(BackupHead(since_ms, "queue", "node1", "bench"), place)
    file.write_bytes(b"".join(encoder.pieces(machine.snapshot())))


class Client:
    """An HTTP client that fails over to the next node, because the benchmark may kill a node."""

    def __init__(self, session: ClientSession, nodes: tuple[Address, ...]) -> None:
        self._session = session
        self._nodes = list(nodes)

    async def ask(self, path: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        while True:
            host, port = self._nodes[0]
            method = "GET" if body is None else "POST"
            try:
                async with self._session.request(method, f"http://{host}:{port}{path}", json=body) as answer:
                    told: dict[str, Any] = await answer.json()
                    if answer.status in (200, 404):
                        return told
            except (ClientError, TimeoutError):
                pass
            self._nodes.append(self._nodes.pop(0))


async def messages(client: Client) -> int:
    """Returns the total number of messages that were enqueued in `QUEUE`."""
    stats = await client.ask(f"/queue/stats?queue={QUEUE}")
    return int(stats.get("enqueued_total", 0))


async def put_in(client: Client, waits: list[float]) -> None:
    """Enqueues messages in another queue, one at a time, and appends each latency to `waits`."""
    while True:
        began = time.perf_counter()
        await client.ask("/queue/push", {"queue": "other", "payload": 1})
        waits.append(time.perf_counter() - began)


async def measure(nodes: Nodes, schedules: int, due_s: float, *, kills: bool) -> int:
    addresses = leader_first(nodes.addresses, "queue")
    first_s = last_s = 0.0
    waits: list[float] = []
    async with ClientSession(timeout=ClientTimeout(5)) as session:
        # Use the followers, because the leader may be killed.
        client, other = (Client(session, addresses[1:]) for _ in range(2))
        assert time.time() < due_s, "the nodes took too long to start"
        await asyncio.sleep(due_s - time.time() - REST_S)
        others = asyncio.create_task(put_in(other, waits))
        await asyncio.sleep(due_s - time.time())
        rest_s = max(waits)
        waits.clear()
        count = 0
        while count < schedules and time.time() < due_s + GIVE_UP_S:
            await asyncio.sleep(LOOK_S)
            count = await messages(client)
            last_s = time.time() - due_s
            first_s = first_s or (last_s if count else 0.0)
            if kills and count > schedules // 2:
                nodes.kill(nodes.addresses.index(addresses[0]))
                kills = False
                print(f"killed the leader {last_s:.1f} s after the due time, at {count:,} messages")
        others.cancel()
        await asyncio.sleep(REST_S)
        count = await messages(client)
    worst_s, median_s = max(waits), statistics.median(waits)
    print(f"{count:,} messages of {schedules:,} schedules: the first {first_s:.2f} s late, the last {last_s:.2f} s")
    print(
        f"another client waited {worst_s * 1000:.0f} ms at most, median {median_s * 1000:.1f} ms "
        f"(baseline: {rest_s * 1000:.0f} ms at most)"
    )
    return int(count != schedules or last_s > LAST_S_MAX or worst_s > WAIT_S_MAX)


def main() -> int:
    """Returns exit status 1 if a message is missing or duplicated, or if a target was missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--schedules", type=int, default=SCHEDULES)
    parser.add_argument("--expressions", type=int, default=EXPRESSIONS, help="distinct expressions, at most 1,000")
    parser.add_argument("--kill", action="store_true", help="kill the leader after half of the messages")
    given = parser.parse_args()
    stolen = StolenTime()
    ready_ms = time.time() * 1000 + START_MS + START_MS_PER_SCHEDULE * given.schedules
    due_ms = (round(ready_ms) // MINUTE_MS + 1) * MINUTE_MS
    with tempfile.TemporaryDirectory(prefix="mufakat-bench-") as folder:
        nodes = Nodes(Path(folder), free_addresses(3), MUFAKAT_GROUPS="queue")
        backup = Path(folder) / "queue.backup"
        write_backup(backup, given.schedules, given.expressions, due_ms)
        write_group(load_backup(backup), *[Path(folder) / id / "queue" for id in nodes.ids], voters=nodes.ids)
        try:
            nodes.start_all()
            nodes.wait_ready()
            status = run(measure(nodes, given.schedules, due_ms / 1000, kills=given.kill))
        finally:
            nodes.stop_all()
    print(stolen.sentence())
    return status


if __name__ == "__main__":
    run_program(main)
