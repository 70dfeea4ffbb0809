"""Partitions a real cluster during `mufakat bench`. No acknowledged write may be lost."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Thread

import pytest

from bench.node import START_SECONDS_MAX
from tests.cluster.tools import COMMAND, GROUPS, Cluster, ask, call, running_cluster, wait_until

pytestmark = [pytest.mark.long, pytest.mark.cluster]


class Benchmark:
    """A running `mufakat bench`, with the documents that it has printed."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self._documents: list[dict] = []
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()

    def wait_for(self, condition: Callable[[dict], bool]) -> None:
        """Waits until each service has had a second that meets the condition. Skips the current second."""
        first = len(self._documents) + 1

        def is_met() -> bool:
            assert self._process.poll() is None, self._documents[-1:]
            seconds = [each["services"] for each in self._documents[first:] if each["event"] == "progress"]
            return all(any(condition(each[group]) for each in seconds) for group in GROUPS)

        wait_until(is_met, timeout_seconds=START_SECONDS_MAX, what=f"each service {condition.__name__}")

    def end(self) -> dict:
        self._process.terminate()
        self._reader.join()
        assert 143 == self._process.wait(), self._documents[-1]
        return self._documents[-1]["services"]

    def _read(self) -> None:
        for line in self._process.stdout:
            self._documents.append(json.loads(line))


def succeeds(figures: dict) -> bool:
    return figures["operations"] > 0


def only_fails(figures: dict) -> bool:
    return figures["errors"] > 0 and not figures["operations"]


@contextmanager
def benchmark(cluster: Cluster) -> Iterator[Benchmark]:
    nodes = ",".join(f"http://127.0.0.1:{port}" for port in cluster.ports())
    command = [*COMMAND, "bench", "--node", nodes, "--seconds", "500", "--clients", "6", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Benchmark(process)
        finally:
            process.kill()


def state(cluster: Cluster, node: str, group: str) -> dict:
    return call(cluster.port(node), "/status", timeout_seconds=30)[1]["groups"][group]


def send(cluster: Cluster, node: str, path: str, **body: object) -> None:
    assert 200 == call(cluster.port(node), path, body, timeout_seconds=30)[0]


def isolate_leader(cluster: Cluster, run: Benchmark, group: str, *, at_next_write: bool) -> None:
    old = cluster.leader(group)
    others = [node for node in state(cluster, old, group)["voters"] if node != old]

    send(cluster, old, "/admin/partition", seconds=600, at_next_write=at_next_write)

    def has_new_leader() -> bool:
        return any(state(cluster, node, group)["role_name"] == "leader" for node in others)

    wait_until(has_new_leader, what=f"a new leader of {group}")
    run.wait_for(succeeds)
    send(cluster, old, "/admin/heal")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("topology", "rounds"),
    [
        ("combined", [("lock", True), ("queue", False), ("cache", True)]),
        pytest.param(
            "separated", [(group, late) for late in (False, True) for group in GROUPS], marks=pytest.mark.nightly
        ),
    ],
)
def test_partitions_lose_no_acknowledged_write(tmp_path, topology, rounds):
    with running_cluster(tmp_path, {"MUFAKAT_ALLOW_PARTITIONS": "true"}, topology) as cluster:
        first = {group: state(cluster, cluster.leader(group), group) for group in GROUPS}
        with benchmark(cluster) as run:
            run.wait_for(succeeds)
            for group, at_next_write in rounds:
                isolate_leader(cluster, run, group, at_next_write=at_next_write)

            majority = {node for each in first.values() for node in each["voters"][:2]}
            for node in majority:
                send(cluster, node, "/admin/partition", seconds=600)
            run.wait_for(only_fails)
            for node in majority:
                send(cluster, node, "/admin/heal")
            run.wait_for(succeeds)
            summary = run.end()

        for group, path, rows in zip(GROUPS, ("list", "list", "lines"), ("locks", "queues", "lines"), strict=True):
            found, leader = summary[group], cluster.leader(group)
            assert (True, 0, 0, None) == (found["verified"], found["lost"], found["expired"], found["left"])
            assert found["errors"] > 0
            assert state(cluster, leader, group)["term"] > first[group]["term"]
            assert [] == ask(cluster.port(leader), f"/{group}/{path}")[1][rows]
