"""Tests docs/operate/sick-nodes.md on real processes: a hung disk, a slow follower and a slow leader."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from math import inf
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.faults.slow_sync import set_sync
from bench.node import wait_all_ready
from bench.nodes import MUFAKAT
from tests.cluster.tools import GROUPS, NODES, ROOT, ask, call, free_node_port, start_node, wait_raised, wait_until

pytestmark = [pytest.mark.nightly, pytest.mark.cluster]

#: The limit of each wait. On a busy host, a verdict can come late, and a relapse prolongs it.
SECONDS_MAX = 60
SICK, HEALTHY, OTHER = NODES
wait = partial(wait_until, timeout_seconds=SECONDS_MAX)


class Trio:
    """Three nodes with all groups. The file `sync_file` controls the disk of `SICK`."""

    def __init__(self, folder: Path) -> None:
        self.ports = {node: port for port, node in enumerate(NODES, free_node_port())}
        self.redis_ports = {node: port + len(NODES) for node, port in self.ports.items()}
        self.sync_file = folder / "sync-ms"

    def ask(self, node: str, path: str, body: object = None) -> dict:
        return ask(self.ports[node], path, body, timeout_seconds=SECONDS_MAX)[1]

    def redis(self, node: str) -> redis.Redis:
        options = {"socket_timeout": SECONDS_MAX, "retry": Retry(NoBackoff(), 0), "decode_responses": True}
        return redis.Redis("127.0.0.1", self.redis_ports[node], protocol=2, **options)

    def leaders(self) -> set[str]:
        return {each["leader"] for each in self.ask(HEALTHY, "/status")["groups"].values()}

    def make_leader(self, node: str) -> None:
        def transfer() -> bool:
            for group in GROUPS:
                self.ask(node, "/admin/transfer_leader", {"group": group, "to": node})
            return self.leaders() == {node}

        wait(transfer)

    def wait_verdict(self, cause: str | None) -> None:
        """Waits until all nodes report this cause for `SICK`, and no other sick node."""

        def causes(node: str) -> dict[str, str]:
            return {name: each["cause"] for name, each in self.ask(node, "/status")["sick"].items()}

        wait(lambda: all(causes(node) == ({SICK: cause} if cause else {}) for node in NODES), what=f"cause {cause}")

    def slow_down(self) -> None:
        assert self.ask(SICK, "/admin/partition", {"delay_ms": 150, "seconds": 600})["ok"]
        self.wait_verdict("slow_network")

    def is_master(self, name: str) -> bool:
        """Returns True if any Sentinel gives the address of `SICK` for this master name."""
        ports = set()
        for node in NODES:
            with self.redis(node) as client:
                ports.add(int(client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)[1]))
        return self.redis_ports[SICK] in ports


@contextmanager
def running_trio(folder: Path, *, leader: str, **settings: str) -> Iterator[Trio]:
    trio, nodes = Trio(folder), []
    set_sync(trio.sync_file, 0)
    slow_sync = (sys.executable, str(ROOT / "bench" / "faults" / "slow_sync.py"), str(trio.sync_file), str(MUFAKAT))
    for name, ports in (("cluster", trio.ports), ("redis_site", trio.redis_ports)):
        settings[name] = ",".join(f"{node}=127.0.0.1:{port}" for node, port in ports.items())
    with ExitStack() as stack:
        for name, port in trio.ports.items():
            node = start_node(
                port,
                log=folder / f"{name}.log",
                node_id=name,
                data_dir=folder / name,
                groups=",".join(GROUPS),
                redis_port=trio.redis_ports[name],
                cluster_secret="only for this cluster",
                allow_partitions="true",
                **settings,
                **({"command": slow_sync} if name == SICK else {}),
            )
            stack.callback(node.kill)
            nodes.append(node)
        wait_all_ready(nodes)
        for port in trio.ports.values():
            wait_raised(port)
        trio.make_leader(leader)
        yield trio


@pytest.mark.parametrize("leader", [HEALTHY, SICK], ids=["follower", "leader"])
def test_a_node_with_a_hung_disk_sends_its_clients_away_and_recovers(tmp_path, leader):
    with ThreadPoolExecutor() as pool, running_trio(tmp_path, leader=leader) as trio, trio.redis(SICK) as client:
        call_sick = partial(call, trio.ports[SICK], timeout_seconds=SECONDS_MAX)
        assert trio.ask(HEALTHY, "/lock/acquire", {"key": "A", "client_id": "holder"})["ok"]
        consumer = pool.submit(call_sick, "/queue/deq", {"queue": "jobs", "wait": SECONDS_MAX})
        waiter = pool.submit(call_sick, "/lock/acquire", {"key": "A", "client_id": "waiter", "wait": SECONDS_MAX})
        blocked = pool.submit(client.blpop, ["list"])
        wait(lambda: trio.ask(SICK, "/lock/status?key=A")["waiters"] and client.info("clients")["blocked_clients"])
        wait(lambda: trio.is_master(SICK))

        set_sync(trio.sync_file, inf)
        assert trio.ask(HEALTHY, "/cache/put", {"key": "k", "val": 1})["ok"]
        trio.wait_verdict("stuck_disk")

        assert 503 == call_sick("/readyz")[0]
        for status, answer in (consumer.result(), waiter.result(), call_sick("/cache/put", {"key": "k", "val": 2})):
            assert (503, "storage_failed") == (status, answer["reason"])
        assert isinstance(blocked.exception(), redis.ReadOnlyError)
        wait(lambda: not trio.is_master(SICK) and not trio.is_master("mufakat"))
        wait(lambda: trio.leaders() <= {HEALTHY, OTHER})
        assert trio.ask(HEALTHY, "/lock/acquire", {"key": "B", "client_id": "holder"})["ok"]

        set_sync(trio.sync_file, 0)
        trio.wait_verdict(None)

        wait(lambda: call_sick("/readyz")[0] == 200 and trio.is_master(SICK))
        assert 1 == trio.ask(SICK, "/cache/get", {"key": "k"})["val"]
        assert trio.ask(SICK, "/cache/put", {"key": "k", "val": 3})["ok"]


def test_a_slow_follower_has_no_lease_until_it_recovers(tmp_path):
    def reads_locally() -> bool:
        # The first read may only fetch the copy.
        return "local" in [trio.ask(SICK, "/cache/get", {"key": "k"})["source"] for _ in range(3)]

    with running_trio(tmp_path, leader=HEALTHY) as trio:
        trio.ask(HEALTHY, "/cache/put", {"key": "k", "val": 1})
        wait(reads_locally)

        trio.slow_down()

        wait(lambda: not reads_locally())
        trio.ask(HEALTHY, "/cache/put", {"key": "k", "val": 2})
        assert 2 == trio.ask(SICK, "/cache/get", {"key": "k"})["val"]
        assert 200 == ask(trio.ports[SICK], "/readyz")[0]

        trio.ask(SICK, "/admin/heal", {})
        trio.wait_verdict(None)
        wait(reads_locally)


def has_transferred(folder: Path) -> bool:
    """Reads the log, because a busy host can also change the leader by an election."""
    return "is sick, and transfers its leadership" in (folder / f"{SICK}.log").read_text()


def test_a_slow_leader_transfers_all_its_groups(tmp_path):
    with running_trio(tmp_path, leader=SICK) as trio:
        trio.slow_down()

        wait(lambda: trio.leaders() <= {HEALTHY, OTHER})
        assert has_transferred(tmp_path)
        assert trio.ask(SICK, "/lock/acquire", {"key": "A", "client_id": "c"})["ok"]


def test_a_setting_keeps_a_slow_leader_in_place(tmp_path):
    with running_trio(tmp_path, leader=SICK, sick_leader_transfer="false") as trio:
        trio.slow_down()

        # These writes take longer than a transfer would.
        for key in "ABCDE":
            assert trio.ask(HEALTHY, "/lock/acquire", {"key": key, "client_id": "c"})["ok"]

        assert SICK in trio.leaders() and not has_transferred(tmp_path)
