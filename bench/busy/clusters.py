"""Gives three Mufakat nodes and three etcd servers the same interface. Both run with their default settings."""

import json
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.cpu_time import listeners
from bench.http import fetch
from bench.nodes import Nodes
from bench.scenarios import OURS
from bench.systems.etcd import Etcd, leads, status_of
from bench.systems.mufakat import free_addresses
from bench.users import Address

NODES = 3


class Cluster(ABC):
    name: str
    write_path: str

    def __init__(self, addresses: Sequence[Address]) -> None:
        self.addresses = addresses

    @abstractmethod
    def write_body(self, key: bytes, value: bytes) -> bytes: ...

    @abstractmethod
    def terms(self) -> int:
        """Returns the sum of the highest terms of all Raft groups. Each election raises it."""

    @abstractmethod
    def leads(self, address: Address) -> bool:
        """Returns True if this node leads the group that handles the writes."""

    def leader(self) -> Address | None:
        return next(filter(self.leads, self.addresses), None)

    def share(self, key: bytes) -> None:  # noqa: B027 - only a cache has holders
        """Makes every node a holder of the key."""


class MufakatCluster(Cluster):
    name = OURS
    group = "cache"
    write_path = "/cache/put"

    def write_body(self, key: bytes, value: bytes) -> bytes:
        return b'{"key":"%b","val":"%b"}' % (key, value)

    def terms(self) -> int:
        nodes = [json.loads(fetch(address, "/status"))["groups"] for address in self.addresses]
        return sum(max(node[group]["term"] for node in nodes) for group in nodes[0])

    def leads(self, address: Address) -> bool:
        status = json.loads(fetch(address, "/status"))
        return bool(status["groups"][self.group]["leader"] == status["id"])

    def share(self, key: bytes) -> None:
        fetch(self.addresses[0], self.write_path, self.write_body(key, b"x"))
        for address in self.addresses:
            fetch(address, "/cache/get", b'{"key":"%b"}' % key)


class SharingCluster(MufakatCluster):
    """A cache whose nodes all share every line. It needs the readers of `failover_with_readers`."""

    def share(self, key: bytes) -> None:
        super().share(key)
        sharers = json.loads(fetch(self.addresses[0], "/cache/lines?limit=1"))["sharers"]
        if len(sharers) < len(self.addresses):
            raise RuntimeError(f"Not all nodes are sharers, only {sharers}. The host may be too busy.")


class QueueCluster(MufakatCluster):
    """Writes to a queue. Unlike the cache, its new leader does not wait for the old leader's read lease."""

    group = "queue"
    write_path = "/queue/push"

    def write_body(self, key: bytes, value: bytes) -> bytes:
        return b'{"queue":"%b","payload":"%b"}' % (key, value)

    def share(self, key: bytes) -> None:
        pass


class EtcdCluster(Cluster):
    name = Etcd.name
    write_path = "/v3/kv/put"

    def write_body(self, key: bytes, value: bytes) -> bytes:
        return b'{"key":"%b","value":"%b"}' % (b64encode(key), b64encode(value))

    def terms(self) -> int:
        return max(int(status_of(address)["raftTerm"]) for address in self.addresses)

    def leads(self, address: Address) -> bool:
        return leads(address)


@contextmanager
def mufakat(groups: str = "lock,queue,cache", kind: type[MufakatCluster] = MufakatCluster) -> Iterator[Cluster]:
    """Runs nodes with Redis ports and Sentinels, as `make up` does."""
    free = free_addresses(2 * NODES)
    addresses, ports = free[:NODES], [port for _, port in free[NODES:]]
    site = ",".join(f"node{number}=127.0.0.1:{port}" for number, port in enumerate(ports, 1))
    with (
        TemporaryDirectory(prefix="mufakat-bench-") as home,
        Nodes(Path(home), addresses, redis_ports=ports, MUFAKAT_GROUPS=groups, MUFAKAT_REDIS_SITE=site).running(),
    ):
        yield kind(addresses)


@contextmanager
def etcd() -> Iterator[Cluster]:
    with Etcd().running(NODES) as addresses:
        yield EtcdCluster(addresses)


def process_at(address: Address) -> int:
    """Returns the id of the child process that listens on this address. Other processes must get no signals."""
    (process,) = set(listeners([address])) & set(map(int, Path("/proc/thread-self/children").read_text().split()))
    return process
