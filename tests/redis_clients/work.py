"""A workload that runs while the cache leader is killed, for any Redis client with `get`, `set` and locks.

Each worker repeatedly acquires a lock, writes a new key and releases the lock. After an error, it simply continues
with the next round. So any failover to another node is done by the client library.
"""

import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count, pairwise, takewhile
from typing import Any

from redis.exceptions import RedisError

from mufakat_server.services.tools.launcher.redis_ports import redis_port
from tests.cluster.tools import Cluster, wait_until

#: The number of writes before the leader is killed, and again after that.
ROUNDS = 30

#: The lock timeout. It frees a lock whose acquire response was lost.
LOCK_SECONDS = 5


def redis_ports(cluster: Cluster) -> dict[str, int]:
    made = cluster.surroundings.home.require_cluster()
    return {node.id: redis_port(made, node) for node in cluster.backend.topology.nodes}


def judge(client: Any, lines: Mapping[str, int], held: Iterable[Sequence[float]]) -> None:
    """Checks that all acknowledged writes exist and that no lock intervals overlap."""
    found = {key: int(client.get(key) or 0) for key in lines}
    assert lines == found
    assert [] == [(one, other) for one, other in pairwise(sorted(held)) if other[0] < one[1]]


def work_while_a_node_dies(clients: Sequence[Any], kill: Callable[[], object]) -> None:
    """Calls `kill` under load. Fails if the clients stall, a write is lost, or two clients held the lock."""
    lines: dict[str, int] = {}
    # The intervals in which a worker could rely on holding the lock.
    held: list[tuple[float, float]] = []
    is_over = threading.Event()

    def work(client: Any, name: str) -> None:
        for number in takewhile(lambda _: not is_over.is_set(), count()):
            try:
                asked = time.monotonic()
                with client.lock("lock", timeout=LOCK_SECONDS):
                    taken = time.monotonic()
                    try:
                        client.set(f"{name}:{number}", number)
                        lines[f"{name}:{number}"] = number
                    finally:
                        held.append((taken, min(time.monotonic(), asked + LOCK_SECONDS)))
            except RedisError:
                # Avoid a busy loop while there is no leader.
                is_over.wait(0.05)

    def wait_for_writes() -> None:
        wanted = len(lines) + ROUNDS
        wait_until(lambda: len(lines) >= wanted or any(each.done() for each in running))

    with ThreadPoolExecutor(len(clients)) as workers:
        running = [workers.submit(work, client, f"worker{index}") for index, client in enumerate(clients)]
        try:
            wait_for_writes()
            kill()
            wait_for_writes()
        finally:
            is_over.set()
    for each in running:
        each.result()

    judge(clients[0], lines, held)
