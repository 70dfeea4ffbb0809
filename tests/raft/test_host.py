"""Tests the host with an application that uses none of the services."""

import asyncio
import socket
import subprocess
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from mufakat_server.common.net.ports import CannotListen
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.host import Host
from mufakat_server.raft.host_settings import GroupSettings, HostEnvironment, HostOptions
from mufakat_server.raft.storage import CorruptStorage, open_storage
from tests.cluster.tools import ROOT, call, free_node_port, node_environ, wait_until
from tests.helpers import eventually
from tests.raft import counter

SECRET = "the secret of the counter"


class CounterNodes:
    """Three processes of `counter.py`."""

    def __init__(self, folder):
        first = free_node_port()
        self.ports = {f"node{number + 1}": first + number for number in range(3)}
        self.processes = {}
        self._folder = folder

    def start(self, name):
        cluster = ",".join(f"{each}=127.0.0.1:{port}" for each, port in self.ports.items())
        environ = node_environ(node_id=name, cluster=cluster, cluster_secret=SECRET, data_dir=self._folder / name)
        self.processes[name] = subprocess.Popen([sys.executable, "-m", counter.__name__], cwd=ROOT, env=environ)

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def increment(self, name):
        return call(self.ports[name], "/", {})[1]

    def read(self, name):
        """Waits until the node serves."""

        def attempt():
            with suppress(OSError, ValueError):
                return call(self.ports[name], "/")[1]

        return wait_until(attempt, what=f"{name} serves")


@pytest.fixture
def nodes(tmp_path):
    nodes = CounterNodes(tmp_path)
    for name in nodes.ports:
        nodes.start(name)
    yield nodes
    for name in [*nodes.processes]:
        nodes.kill(name)


@pytest.mark.cluster
@pytest.mark.long
def test_a_replicated_counter_survives_its_killed_leader(nodes):
    assert [nodes.read(name)["value"] for name in nodes.ports] == [0, 0, 0]
    assert [nodes.increment(name) for name in nodes.ports] == [1, 2, 3]
    leader = nodes.read("node1")["leader"]

    nodes.kill(leader)

    assert [nodes.read(name)["value"] for name in nodes.processes] == [3, 3]
    assert [nodes.increment(name) for name in nodes.processes] == [4, 5]
    nodes.start(leader)
    assert nodes.read(leader)["value"] == 5


def test_the_design_page_shows_the_counter():
    code = Path(counter.__file__).read_text("utf-8")

    assert code[code.index("class Counter") :] in (ROOT / "docs/internals/design.md").read_text("utf-8")


@pytest.fixture
def settings(tmp_path):
    return load_settings({}, {"data_dir": str(tmp_path)})


def counters(*names, **options):
    return {name: GroupSettings(lambda stored: counter.Counter(), **options) for name in names}


@pytest.mark.long
async def test_a_machine_with_only_the_defaults_returns_from_its_snapshot_and_its_log(settings):
    async with Host(settings, counters("a")) as host:
        replica = host.replicas["a"]
        # The machine cannot join commands, so they must not share an entry.
        assert [await each for each in [replica.propose(b"+", shares=True) for _ in range(3)]] == [1, 2, 3]
        replica.request_snapshot()
        await eventually(lambda: replica.status().snapshot_index)
        await replica.propose(b"+")

    async with Host(settings, counters("a")) as host:
        assert await host.replicas["a"].propose(b"+") == 5


@pytest.mark.long
async def test_a_damaged_group_prevents_the_start_unless_the_application_accepts_it(settings, tmp_path):
    async with Host(settings, counters("a", "b")) as host:
        await host.replicas["b"].propose(b"+")
    (tmp_path / "b" / "INCARNATION").write_text("damaged")
    damaged = []

    with pytest.raises(CorruptStorage):
        await Host(settings, counters("a", "b")).__aenter__()

    async with Host(settings, counters("a", "b", on_damaged=lambda folder, _: damaged.append(folder.name))) as host:
        assert (damaged, [*host.replicas], await host.replicas["a"].propose(b"+")) == (["b"], ["a"], 1)


@pytest.mark.long
async def test_a_failed_start_unlocks_the_data(tmp_path):
    given = {"data_dir": str(tmp_path), "cluster": f"node1=127.0.0.1:{free_node_port()}", "cluster_secret": SECRET}
    settings = load_settings({}, given)

    with socket.create_server(("127.0.0.1", settings.peer_port)), pytest.raises(CannotListen):
        await Host(settings, counters("a")).__aenter__()

    async with Host(settings, counters("a")) as host:
        assert await host.replicas["a"].propose(b"+") == 1


@pytest.mark.long
async def test_a_cancelled_start_unlocks_the_data(settings, monkeypatch):
    groups = {"counter": GroupSettings(lambda stored: counter.Counter())}
    loop, opening = asyncio.get_running_loop(), asyncio.create_task(Host(settings, groups).open())

    def open_and_cancel(*arguments, **options):
        opened = open_storage(*arguments, **options)
        loop.call_soon_threadsafe(opening.cancel)
        return opened

    with monkeypatch.context() as patched, pytest.raises(asyncio.CancelledError):
        patched.setattr("mufakat_server.raft.host.open_storage", open_and_cancel)
        await opening

    async with Host(settings, groups) as host:
        assert await host.replicas["counter"].propose(b"increment") == 1


async def test_an_exception_of_the_state_machine_leaves_the_block(settings, monkeypatch):
    monkeypatch.setattr(counter.Counter, "apply", lambda *_: 1 / 0)

    with pytest.raises(ZeroDivisionError):
        async with Host(settings, counters("a")) as host:
            with pytest.raises(TimeoutError):
                # A cancelled wait must not hide a later error.
                async with asyncio.timeout(0):
                    await host.wait_failed()
            with pytest.raises(RaftError):
                await host.replicas["a"].propose(b"+")


@pytest.mark.long
async def test_slow_entries_are_not_reported_during_a_replay(settings):
    slow = []
    groups = counters("a", on_slow_entry=lambda entry, _: slow.append(entry.data))
    options = HostOptions(environment=HostEnvironment(stopwatch_s=count().__next__))

    for command in (b"first run", b"second run"):
        async with Host(settings, groups, options) as host:
            await host.replicas["a"].read_index()
            await host.replicas["a"].propose(command)

    assert [each for each in slow if each.endswith(b"run")] == [b"first run", b"second run"]
