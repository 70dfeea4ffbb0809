"""Runs a cluster of etcd with its default settings. `bench.native` loads it through gRPC."""

import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bench.http import fetch
from bench.native import program
from bench.scenarios import ETCD
from bench.systems.programs import FIRST_PORT, running, wait_until
from bench.users import Address


def status_of(address: Address) -> Any:
    return json.loads(fetch(address, "/v3/maintenance/status", b"{}"))


def leads(address: Address) -> bool:
    status = status_of(address)
    return bool(status.get("leader") == status["header"]["member_id"])


def client_ports(nodes: int) -> range:
    """Each server listens for its peers on the port after its client port."""
    return range(FIRST_PORT, FIRST_PORT + 2 * nodes, 2)


class Etcd:
    """Implements `System`."""

    name = ETCD

    @contextmanager
    def running(self, nodes: int, proxy_ports: Sequence[int] = ()) -> Iterator[Sequence[Address]]:
        """With `proxy_ports`, the servers reach each other at these ports."""
        ports = client_ports(nodes)
        peer_ports = proxy_ports or [port + 1 for port in ports]
        advertised = {port: f"http://127.0.0.1:{peer}" for port, peer in zip(ports, peer_ports, strict=True)}
        members = ",".join(f"s{port}={url}" for port, url in advertised.items())
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="etcd-")))
            for port in ports:
                client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
                options = {
                    "name": f"s{port}",
                    "data-dir": folder / str(port),
                    "initial-cluster": members,
                    "listen-client-urls": client,
                    "advertise-client-urls": client,
                    "listen-peer-urls": peer,
                    "initial-advertise-peer-urls": advertised[port],
                    "log-level": "error",
                }
                command = (program("etcd"), *(f"--{option}={value}" for option, value in options.items()))
                stack.enter_context(running(command, folder / f"{port}.log"))
            addresses = [("127.0.0.1", port) for port in ports]
            wait_until(lambda: any([leads(address) for address in addresses]), "etcd")
            yield sorted(addresses, key=lambda address: not leads(address))
