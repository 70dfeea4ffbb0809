"""Runs a cluster of NATS with JetStream. `bench.native` loads it.

By default, JetStream syncs its files every two minutes. `sync_interval: always` gives an acknowledged message the
same durability as in Mufakat.
"""

import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.http import fetch
from bench.native import program
from bench.scenarios import NATS
from bench.systems.programs import FIRST_PORT, running, wait_until
from bench.users import Address

#: A server's ports for the other servers and for monitoring follow its client port.
_ROUTE, _MONITOR = 1, 2


def _is_ready(port: int) -> bool:
    return bool(json.loads(fetch(("127.0.0.1", port + _MONITOR), "/healthz", seconds_max=3))["status"] == "ok")


class Nats:
    """Implements `System`."""

    name = NATS

    @contextmanager
    def running(self, nodes: int) -> Iterator[Sequence[Address]]:
        ports = range(FIRST_PORT, FIRST_PORT + 3 * nodes, 3)
        routes = [f"nats://127.0.0.1:{port + _ROUTE}" for port in ports]
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nats-")))
            for port in ports:
                config = {
                    "server_name": f"s{port}",
                    "listen": f"127.0.0.1:{port}",
                    "http": f"127.0.0.1:{port + _MONITOR}",
                    "jetstream": {"store_dir": str(folder / str(port)), "sync_interval": "always"},
                    "cluster": {"name": "bench", "listen": f"127.0.0.1:{port + _ROUTE}", "routes": routes},
                }
                file = folder / f"{port}.conf"
                file.write_text(json.dumps(config, indent=2))
                stack.enter_context(running((program("nats-server"), "--config", file), folder / f"{port}.log"))
            wait_until(lambda: all(map(_is_ready, ports)), "NATS")
            yield [("127.0.0.1", port) for port in ports]
