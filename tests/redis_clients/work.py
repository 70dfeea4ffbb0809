"""A workload that runs while the cache leader is killed, for any Redis client with `get`, `set` and locks.

Each worker repeatedly acquires a lock, writes a new key and releases the lock. After an error, it simply continues
with the next round. So any failover to another node is done by the client library.
"""

import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from itertools import count, pairwise
from typing import Any, Protocol

from mufakat_server.services.launcher.redis_ports import redis_port
from tests.cluster.tools import Cluster, kill_process_of, wait_until

#: The number of writes before the leader is killed, and again after that.
ROUNDS = 30

#: The lock timeout. It frees a lock whose acquire response was lost.
LOCK_SECONDS = 5


class Client(Protocol):
    """The client methods that a worker uses."""

    def set(self, key: str, value: Any) -> Any: ...

    def get(self, key: str) -> Any: ...

    def lock(self, name: str, timeout: float) -> AbstractContextManager[Any]: ...


@dataclass(slots=True)
class Work:
    """The acknowledged writes and the lock intervals of all workers."""

    #: The exception that a client may raise during a leader failure.
    errors: type[Exception]
    lines: dict[str, int] = field(default_factory=dict)
    #: The intervals in which a worker could rely on holding the lock.
    held: list[tuple[float, float]] = field(default_factory=list)
    is_over: threading.Event = field(default_factory=threading.Event)

    def work(self, client: Client, name: str) -> None:
        """Runs one worker until `is_over` is set."""
        for number in count():
            if self.is_over.is_set():
                return
            try:
                asked = time.monotonic()
                with client.lock("lock", timeout=LOCK_SECONDS):
                    taken = time.monotonic()
                    try:
                        client.set(f"{name}:{number}", number)
                        self.lines[f"{name}:{number}"] = number
                    finally:
                        self.held.append((taken, min(time.monotonic(), asked + LOCK_SECONDS)))
            except self.errors:
                # Avoid a busy loop while there is no leader.
                self.is_over.wait(0.05)


def redis_ports(cluster: Cluster) -> dict[str, int]:
    made = cluster.surroundings.home.require_cluster()
    return {node.id: redis_port(made, node) for node in cluster.backend.topology.nodes}


def judge(client: Client, lines: Mapping[str, int], held: Iterable[Sequence[float]]) -> None:
    """Checks that all acknowledged writes exist and that no lock intervals overlap."""
    found = {key: int(client.get(key) or 0) for key in lines}
    assert lines == found
    assert [] == [(one, other) for one, other in pairwise(sorted(held)) if other[0] < one[1]]


def work_while_a_node_dies(
    cluster: Cluster, victim: str, clients: Sequence[Client], errors: type[Exception]
) -> None:
    """Kills `victim` under load. Fails if the clients stall, a write is lost, or two clients held the lock."""
    work = Work(errors)
    with ThreadPoolExecutor(len(clients)) as workers:
        running = [
            workers.submit(work.work, client, f"worker{index}") for index, client in enumerate(clients)
        ]
        try:
            for victims in ([victim], []):
                done = len(work.lines) + ROUNDS
                wait_until(lambda done=done: len(work.lines) >= done or any(each.done() for each in running))
                for node in victims:
                    kill_process_of(cluster, node)
        finally:
            work.is_over.set()
    for each in running:
        each.result()

    judge(clients[0], work.lines, work.held)
