"""Work that goes on while the leader of the cache dies, for every client of Redis that has `get`, `set` and locks.

Each worker takes a lock, writes a line of its own and gives the lock back, again and again. The rule of this file: it
does nothing about a call that fails, but makes the next one. So whatever finds another node, the client does.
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

#: What is done before the leader dies, and once more after it.
ROUNDS = 30

#: A lock that was taken by a call whose answer got lost is free after this.
LOCK_SECONDS = 5


class Client(Protocol):
    """What a worker asks of a client."""

    def set(self, key: str, value: Any) -> Any: ...

    def get(self, key: str) -> Any: ...

    def lock(self, name: str, timeout: float) -> AbstractContextManager[Any]: ...


@dataclass(slots=True)
class Work:
    """What was acknowledged, and who held the lock when."""

    #: What a client may raise while a leader dies.
    errors: type[Exception]
    lines: dict[str, int] = field(default_factory=dict)
    #: From when to when somebody could count on the lock.
    held: list[tuple[float, float]] = field(default_factory=list)
    is_over: threading.Event = field(default_factory=threading.Event)

    def work(self, client: Client, name: str) -> None:
        """One worker, until the work is over."""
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
                # Else it would do nothing but fail until there is a leader.
                self.is_over.wait(0.05)


def redis_ports(cluster: Cluster) -> dict[str, int]:
    """By node, where it serves Redis's clients."""
    made = cluster.surroundings.home.require_cluster()
    return {node.id: redis_port(made, node) for node in cluster.backend.topology.nodes}


def judge(client: Client, lines: Mapping[str, int], held: Iterable[Sequence[float]]) -> None:
    """What was acknowledged is there, and one held the lock at a time."""
    found = {key: int(client.get(key) or 0) for key in lines}
    assert lines == found
    assert [] == [(one, other) for one, other in pairwise(sorted(held)) if other[0] < one[1]]


def work_while_a_node_dies(
    cluster: Cluster, victim: str, clients: Sequence[Client], errors: type[Exception]
) -> None:
    """Fails if the clients do not go on, if something acknowledged is lost, or if two held the lock at once."""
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
