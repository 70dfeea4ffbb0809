"""A real Redis server, for the tests that compare the `mufakat://` transport with kombu's Redis transport."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from socket import socket

import pytest

from tests.cluster.tools import free_port, wait_until
from tests.services.tiers import needs_redis

#: The parameters of a test that runs on both brokers.
BROKERS = ["mufakat", pytest.param("redis", marks=needs_redis)]


def url_of(nodes: str) -> str:
    """Returns the broker URL for these comma-separated addresses."""
    return f"mufakat://{nodes.replace('http://', '')}//"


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
