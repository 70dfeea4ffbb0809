"""Helpers for the tests of the `mufakat://` transport, and a real Redis server to compare it with."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from socket import socket

import pytest
from kombu import Connection, Queue

from tests.cluster.tools import free_port, wait_until
from tests.tiers import needs_redis

#: The parameters of a test that runs on both brokers.
BROKERS = ["mufakat", pytest.param("redis", marks=needs_redis)]


def url_of(nodes: str) -> str:
    """Returns the broker URL for these comma-separated addresses."""
    return f"mufakat://{nodes.replace('http://', '')}//"


def declared(connection: Connection, queue: Queue) -> Queue:
    bound = queue(connection.default_channel)
    bound.declare()
    return bound


@contextmanager
def redis_server(folder: Path) -> Iterator[str]:
    """Runs Redis on a free port, and yields its URL."""
    port = free_port()

    def is_listening() -> bool:
        with socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    options = ("--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", str(folder))
    with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(is_listening)
            yield f"redis://127.0.0.1:{port}/0"
        finally:
            process.kill()
