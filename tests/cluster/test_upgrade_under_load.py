"""Upgrades real nodes of `FLOOR_RELEASE` one by one, while Redis clients use the same keys through all of them."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count
from threading import Event, Lock

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.cluster.tools import (
    ASK_AGAIN_SECONDS,
    COMMAND,
    NODES,
    Cluster,
    call,
    replicas_agree,
    running_cluster,
    wait_until,
)
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

SCRIPT = "redis.call('rpush', KEYS[1], ARGV[1]) return redis.call('incr', KEYS[2])"
#: Each write returns its position among the writes of its key.
WRITES = {
    "counter": lambda client, value: client.incr("counter"),
    "list": lambda client, value: client.rpush("list", value),
    "script": lambda client, value: client.eval(SCRIPT, 2, "script", "script runs", value),
}
#: Each writer completes at least this many writes between two steps of the upgrade.
WRITES_PER_STEP = 30


def connect(cluster: Cluster, node_id: str) -> redis.Redis:
    """Returns a client that never sends a command twice."""
    port = 6380 + cluster.port_offset + NODES.index(node_id)
    return redis.Redis("127.0.0.1", port, socket_timeout=30, retry=Retry(NoBackoff(), 0), decode_responses=True)


@dataclass
class Writer:
    node_id: str
    key: str
    #: The reply to each confirmed value.
    positions: dict[str, int] = field(default_factory=dict)
    #: The values whose connection closed before the reply.
    unknown: list[str] = field(default_factory=list)
    errors: list[Exception] = field(default_factory=list)

    def run(self, cluster: Cluster, is_over: Event) -> None:
        values = (f"{self.node_id} {number}" for number in count())
        while not is_over.is_set():
            value = None
            try:
                with connect(cluster, self.node_id) as client:
                    client.ping()
                    while not is_over.is_set():
                        value = next(values)
                        self.positions[value] = WRITES[self.key](client, value)
            except redis.RedisError as error:
                self.errors.append(error)
                if value and type(error) is redis.ConnectionError:
                    self.unknown.append(value)
                time.sleep(ASK_AGAIN_SECONDS)


def wait_for_load(cluster: Cluster, writers: list[Writer], version: int) -> None:
    wait_until(lambda: all(call(at, "/status")[1]["groups"]["cache"]["version"] == version for at in cluster.ports()))
    goals = [(each, len(each.positions) + WRITES_PER_STEP) for each in writers]
    wait_until(lambda: all(len(each.positions) >= goal for each, goal in goals), timeout_seconds=60)


def check_writes(client: redis.Redis, key: str, writers: list[Writer]) -> None:
    positions = {value: position for each in writers for value, position in each.positions.items()}
    unknown = {value for each in writers for value in each.unknown}
    total = int(client.get(key)) if key == "counter" else client.llen(key)
    print(f"{key}: {len(positions)} confirmed, {len(unknown)} without a reply, {total} stored")
    assert len(positions) == len(set(positions.values()))
    assert max(positions.values()) <= total <= len(positions) + len(unknown)
    if key != "counter":
        stored = client.lrange(key, 0, -1)
        assert len(stored) == len(set(stored))
        assert positions == {value: position for position, value in enumerate(stored, 1) if value not in unknown}


def test_a_rolling_upgrade_loses_and_repeats_no_redis_write(tmp_path):
    check_out(FLOOR_RELEASE, released_code := tmp_path / "old")
    old_command = (*command_of(released_code), "serve")
    writers, is_over = [Writer(node_id, key) for node_id in NODES for key in WRITES], Event()
    with running_cluster(tmp_path / "home", serve_command=old_command) as old, ThreadPoolExecutor(9) as pool:
        cluster = replace(old, surroundings=replace(old.surroundings, serve_command=(*COMMAND, "serve")))
        wait_for_load(cluster, [], FLOOR)
        runs = [pool.submit(each.run, cluster, is_over) for each in writers]
        try:
            for node_id in NODES:
                wait_for_load(cluster, writers, FLOOR)
                for each in writers:
                    each.errors.clear()
                stop_nodes(cluster.surroundings, [node_id])
                cluster.start(node_id)
            wait_for_load(cluster, writers, KNOWN)
        finally:
            is_over.set()
        for each in runs:
            each.result()

        # The clients of the running nodes do not notice the change of the log version.
        assert [error for each in writers if each.node_id != NODES[-1] for error in each.errors] == []
        with connect(cluster, NODES[0]) as client:
            for key in WRITES:
                check_writes(client, key, [each for each in writers if each.key == key])
            assert client.llen("script") == int(client.get("script runs"))
        assert replicas_agree(cluster.ports(), "cache")


class Counters:
    """Clients increment a counter a few times, and then create the next one. They also read its neighbours."""

    def __init__(self) -> None:
        #: The number of replies, by node and command.
        self.replies = Counter[tuple[str, str]]()
        self.stale: list[str] = []
        #: The highest value that any client has received, by the number of the counter.
        self._seen = Counter[int]()
        self._current = 0
        self._lock = Lock()

    def run(self, cluster: Cluster, node_id: str, command: str, is_over: Event) -> None:
        while not is_over.wait(ASK_AGAIN_SECONDS):
            with suppress(redis.RedisError), connect(cluster, node_id) as client:
                while not is_over.is_set():
                    self._send(client, node_id, command)

    def _send(self, client: redis.Redis, node_id: str, command: str) -> None:
        numbers = [self._current] if command == "INCR" else range(self._current - 2, self._current + 20)
        seen, pipeline = [self._seen[number] for number in numbers], client.pipeline(transaction=False)
        for number in numbers:
            pipeline.execute_command(command, f"counter {number}")
        values = [int(value or 0) for value in pipeline.execute()]
        with self._lock:
            self.replies[node_id, command] += len(values)
            for number, least, value in zip(numbers, seen, values, strict=True):
                if value < least:
                    self.stale.append(f"{node_id} returned {value} for counter {number}, which was {least} before")
                self._seen[number] = max(self._seen[number], value)
            self._current += self._seen[self._current] >= 3

    def wait_for_load(self) -> None:
        steps = {"INCR": 100, "GET": 2_000}
        goals = self.replies.copy() + Counter({(node_id, each): steps[each] for node_id in NODES for each in steps})
        wait_until(lambda: all(self.replies[each] >= goals[each] for each in goals), timeout_seconds=60)


def test_a_rolling_upgrade_gives_no_stale_read_while_nodes_share(tmp_path):
    check_out(FLOOR_RELEASE, released_code := tmp_path / "old")
    old_command, counters, is_over = (*command_of(released_code), "serve"), Counters(), Event()
    with running_cluster(tmp_path / "home", serve_command=old_command) as old, ThreadPoolExecutor(6) as pool:
        cluster = replace(old, surroundings=replace(old.surroundings, serve_command=(*COMMAND, "serve")))

        def sharers() -> set[str]:
            return {each for at in cluster.ports() for each in call(at, "/cache/lines?limit=1")[1].get("sharers", ())}

        runs = [pool.submit(counters.run, cluster, at, each, is_over) for at in NODES for each in ("INCR", "GET")]
        try:
            for node_id in NODES:
                counters.wait_for_load()
                wait_for_load(cluster, [], FLOOR)
                wait_until(sharers, timeout_seconds=60)
                stop_nodes(cluster.surroundings, [node_id])
                cluster.start(node_id)
            wait_for_load(cluster, [], KNOWN)
            wait_until(lambda: sharers() == set(NODES), timeout_seconds=60)
            counters.wait_for_load()
        finally:
            is_over.set()
        for each in runs:
            each.result()

        print(f"{len(counters.stale)} stale reads; all nodes shared at version {KNOWN}; {dict(counters.replies)}")
        assert counters.stale == []
        wait_until(lambda: not sharers())
        assert replicas_agree(cluster.ports(), "cache")
