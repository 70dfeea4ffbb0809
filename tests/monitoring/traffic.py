"""Generates light lock, queue and cache traffic on all nodes, so that the metrics have data."""

import itertools
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from http.client import HTTPException
from typing import Any

from tests.cluster.tools import ask

#: The pause between two steps of one client, and the extra pause after a client enqueues a message.
PAUSE_SECONDS, SEND_SECONDS = 0.02, 0.3
LOCKS, PROGRAMS, LINES = 3, 6, 12
HOLD_SECONDS = 0.03
QUEUES = ("mail", "orders", "exports")
#: The rate limit of `exports`. Its messages arrive a little faster.
EXPORTS_PER_SECOND = 2


@contextmanager
def background_traffic(ports: Sequence[int]) -> Iterator[None]:
    """Runs clients for the duration of the context. Each node must host all services, and some nodes may stop."""
    is_over = threading.Event()

    def repeat(step: Callable[[int, int], None], program: int) -> None:
        for count in itertools.count():
            # A step fails if there is no leader for a long time, or if the cluster stops before the clients.
            with suppress(AssertionError):
                step(program, count)
            if is_over.wait(PAUSE_SECONDS):
                return

    def ask_from(node: int, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Sends the request to the given node, or to the next reachable node."""
        for port in (*ports[node % len(ports) :], *ports):
            with suppress(OSError, HTTPException):
                return ask(port, path, body)[1]
        raise AssertionError("no node answers")

    def take_a_lock(program: int, count: int) -> None:
        body = {"key": f"job:{count % LOCKS}", "client_id": f"program-{program}"}
        if ask_from(program + count, "/lock/acquire", {**body, "ttl": 5, "wait": 2})["ok"]:
            is_over.wait(HOLD_SECONDS)
            ask_from(program + count + 1, "/lock/release", body)

    def send(program: int, count: int) -> None:
        ask_from(count, "/queue/push", {"queue": QUEUES[program], "payload": {"number": count}})
        is_over.wait(SEND_SECONDS)

    def receive(program: int, count: int) -> None:
        message = ask_from(count, "/queue/deq", {"queue": QUEUES[program], "wait": 1})
        if message["ok"]:
            ask_from(count, "/queue/ack", {"msg_id": message["msg_id"], "receipt": message["receipt"]})

    def use_the_cache(program: int, count: int) -> None:
        key = f"user:{count % LINES}"
        if count % 5 == 0:
            ask_from(program, "/cache/put", {"key": key, "val": count})
        for node in range(len(ports)):
            ask_from(node, "/cache/get", {"key": key})

    assert ask_from(0, "/queue/config", {"queue": "exports", "per_second": EXPORTS_PER_SECOND})["ok"]
    clients = ((take_a_lock, PROGRAMS), (send, len(QUEUES)), (receive, len(QUEUES)), (use_the_cache, 2))
    threads = [
        threading.Thread(target=repeat, args=(step, program), daemon=True)
        for step, programs in clients
        for program in range(programs)
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
