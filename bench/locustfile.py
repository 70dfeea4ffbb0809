"""Locust users that load the locks, queues and cache of a cluster, from any number of hosts.

    make bench-locust                                                     start users from a web page
    locust -f bench/locustfile.py --headless --users 50 --run-time 30s    run in a terminal
    locust -f bench/locustfile.py --host http://10.0.0.5:8001 Locks       one user class, against a remote node

This file depends only on Locust, so it can be copied to other hosts. Without `--host` it uses the local cluster of
`make up`. Users pause between tasks, like real applications. An unexpected response counts as a failure.
"""

import random
from itertools import count
from typing import Any
from uuid import uuid4

from locust import FastHttpUser, between, events, task
from locust.argument_parser import LocustArgumentParser

#: Makes user names unique across Locust processes.
_process = uuid4().hex[:8]
_numbers = count()


@events.init_command_line_parser.add_listener
def add_options(parser: LocustArgumentParser) -> None:
    """Adds options, which also appear in Locust's web UI."""
    parser.add_argument("--keys", type=int, default=100, help="Locks and cache keys that the users share")
    parser.add_argument("--value-bytes", type=int, default=100, help="Size of a message and of a cached value")


class MufakatUser(FastHttpUser):
    """Base class for a user with a unique name and one connection."""

    abstract = True
    wait_time = between(0.05, 0.15)

    def on_start(self) -> None:
        options = self.environment.parsed_options
        self.name = f"{_process}-{next(_numbers)}"
        self.keys: int = options.keys
        self.value = "v" * options.value_bytes

    def ask(self, path: str, *expected: str, **body: object) -> dict[str, Any]:
        """Sends a POST and returns the response body, or {}. Reasons in `expected` do not count as failures."""
        with self.rest("POST", path, json=body) as response:
            answer = response.js or {}
            if response.status_code == 200 and not answer["ok"] and answer["reason"] not in expected:
                response.failure(answer["reason"])
            return answer

    def any_key(self) -> str:
        return f"locust-{random.randrange(self.keys)}"


class Locks(MufakatUser):
    """Waits for a lock, holds it for a moment and releases it."""

    host = "http://127.0.0.1:8000"

    @task
    def work_alone(self) -> None:
        key = self.any_key()
        if self.ask("/lock/acquire", "timeout", key=key, client_id=self.name, ttl=30, wait=5).get("ok"):
            self.wait()
            self.ask("/lock/release", key=key, client_id=self.name)


class Queue(MufakatUser):
    """Produces and consumes messages."""

    host = "http://127.0.0.1:8100"

    @task
    def send(self) -> None:
        self.ask("/queue/push", queue="locust", payload={"from": self.name, "what": self.value})

    @task
    def receive(self) -> None:
        taken = self.ask("/queue/deq", "empty", queue="locust", wait=1)
        if taken.get("ok"):
            self.ask("/queue/ack", msg_id=taken["msg_id"], receipt=taken["receipt"])


class Cache(MufakatUser):
    """Reads ten times as often as it writes."""

    host = "http://127.0.0.1:8200"

    @task(10)
    def read(self) -> None:
        self.ask("/cache/get", "not_found", key=self.any_key())

    @task(1)
    def write(self) -> None:
        self.ask("/cache/put", key=self.any_key(), val=self.value, ttl=60, evictable=True)
