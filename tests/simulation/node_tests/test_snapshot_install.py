"""Tests that a node frees its old state before it builds a leader's snapshot, and that no reader sees the gap."""

import asyncio
import weakref

import aiohttp
import pytest

from mufakat_server.raft.errors import StateDropped, StillLoading
from mufakat_server.raft.snapshots import snapshotter
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long

SETTINGS = FEW_HEARTBEATS | {
    "MUFAKAT_REDIS_PORT": str(REDIS_PORT),
    "MUFAKAT_SNAPSHOT_ENTRIES": "20",
    "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0",
}
#: Each request has a text that its response must contain. A response from an empty state lacks that text.
READS = [
    ("POST", "/cache/get", {"key": "kept"}, "precious"),
    ("POST", "/cache/get", {"key": "kept", "stale_ok": True}, "precious"),
    ("GET", "/cache/lines", None, "kept"),
    ("GET", "/lock/status?key=kept", None, "precious"),
    ("GET", "/queue/peek?queue=kept", None, "precious"),
    ("GET", "/admin/limits?group=queue", None, "123456789"),
]
REDIS_READS = [(("GET", "kept"), b"precious"), (("KEYS", "kep*"), [b"kept"]), (("EXISTS", "kept"), 1)]


async def ask(world, node, method, path, body=None):
    async with aiohttp.ClientSession() as session, session.request(method, world.url(node) + path, json=body) as got:
        return got.status, await got.text()


async def write(world, node, *names):
    async with aiohttp.ClientSession(world.url(node)) as session:
        for name in names:
            for path, body in (
                ("/cache/put", {"key": name, "val": "precious"}),
                ("/lock/acquire", {"key": name, "owner": "precious", "ttl": 600}),
                ("/queue/enq", {"queue": name, "value": "precious"}),
            ):
                async with session.post(path, json=body) as response:
                    assert response.status == 200, await response.text()


class Gap:
    """Makes n3 install snapshots of all groups, and stops it after it has freed the old states."""

    def __init__(self, world, monkeypatch):
        self.world, self.node = world, world.nodes["n3"]
        self.replicas = list(self.node.context.nodes.values())
        self.is_held, self.freed = True, []
        free = snapshotter._free

        async def free_and_wait(old, wait_seconds):
            self.freed.append(is_freed := await free(old, wait_seconds))
            while self.is_held:  # noqa: ASYNC110 - the test sets the flag outside of this node's process
                await asyncio.sleep(0.05)
            return is_freed

        monkeypatch.setattr(snapshotter, "_free", free_and_wait)

    def begin(self, while_cut=None):
        world = self.world
        world.cut("n3", "n1"), world.cut("n3", "n2")
        if while_cut:
            world.run(while_cut)
        world.sleep(5)
        world.run(write(world, "n1", *(f"other{number}" for number in range(45))))
        world.mend()
        world.until(lambda: len(self.freed) == 3, 30, "the old states are freed")

    def end(self):
        self.is_held = False
        self.world.until_all_serve()


@pytest.fixture
def gap(monkeypatch):
    with mufakat_world(seed=5, settings=SETTINGS) as world:
        world.run(write(world, "n3", "kept"))
        world.run(ask(world, "n3", "POST", "/admin/limits", {"group": "queue", "limits": {"bytes_max": 123456789}}))
        yield Gap(world, monkeypatch)
        assert world.failures == []


def test_no_request_sees_the_gap(gap):
    world = gap.world

    def read_all():
        async def redis(words):
            return await (await connect(gap.node))(*words)

        async def read():
            over_http = asyncio.gather(*(ask(world, "n3", *each[:3]) for each in READS))
            return await asyncio.gather(over_http, asyncio.gather(*(redis(words) for words, _ in REDIS_READS)))

        return world.run(read())

    def check_served():
        responses, replies = read_all()
        assert [each[3] in text for each, (_, text) in zip(READS, responses, strict=True)] == [True] * len(READS)
        assert [reply.strip(b'"') if type(reply) is bytes else reply for reply in replies] == [
            expected for _, expected in REDIS_READS
        ]

    check_served()
    versions = [each.machine.version for each in gap.replicas]
    gap.begin()

    responses, replies = read_all()
    assert [status for status, _ in responses] == [503] * len(READS)
    assert all("snapshot is being restored" in text for _, text in responses)
    assert all(reply.startswith("LOADING") for reply in replies)
    assert [each.machine.version for each in gap.replicas] == versions
    for replica in gap.replicas:
        with pytest.raises(StateDropped):
            replica.machine.used()

    gap.end()
    check_served()


def test_redis_commands_that_only_describe_the_state_report_the_loading(gap):
    async def describe():
        client = await connect(gap.node)
        return await client.together(("INFO",), ("INFO", "stats"), ("CONFIG", "GET", "maxmemory"), ("RANDOMKEY",))

    gap.begin()

    assert [reply.split()[0] for reply in gap.world.run(describe())] == ["LOADING"] * 4


def test_metrics_and_history_omit_the_state(gap):
    world = gap.world
    of_state = ["\nlocks_held ", "\nqueue_depth{", "\ncache_lines{", "\nmufakat_limit_used{"]
    gap.begin()
    world.sleep(11)

    status, text = world.run(ask(world, "n3", "GET", "/metrics"))
    assert status == 200 and "\nmufakat_log_version{" in text
    assert [name for name in of_state if name in text] == []
    assert gap.node.context.history.columns(1)["queue.depth"] == [None]
    assert world.run(ask(world, "n3", "GET", "/status"))[0] == 200

    gap.end()
    _, text = world.run(ask(world, "n3", "GET", "/metrics"))
    assert [name for name in of_state if name in text] == of_state


def test_old_states_are_gone_without_a_garbage_collection(gap):
    old = [weakref.ref(each.machine.inner) for each in gap.replicas]

    gap.begin()

    assert gap.freed == [True] * 3
    assert [each() for each in old] == [None] * 3


@pytest.mark.parametrize("protocol", ["http", "redis"])
def test_failed_writes_of_an_isolated_leader_do_not_keep_its_old_state(gap, protocol):
    world = gap.world
    if (leader := world.leader("cache")) is not gap.node:
        leader.context.nodes["cache"].leadership.maybe_start("n3")
    world.until(lambda: gap.node.context.nodes["cache"].leads, 10, "n3 leads")
    world.run(write(world, "n3", "led"))

    async def fail():
        if protocol == "http":
            assert (await ask(world, "n3", "POST", "/cache/incr", {"key": "lost"}))[0] >= 500
        else:
            (await connect(gap.node)).writer.write(said("INCR", "lost"))
            await asyncio.sleep(1)

    gap.begin(fail())

    assert gap.freed == [True] * 3


def test_finished_redis_reads_do_not_keep_the_old_state(gap):
    async def read():
        client = await connect(gap.node)
        return [await client("BLPOP", "list", "0.1"), await client("EVAL_RO", "return 7", 0)]

    assert gap.world.run(read()) == [None, 7]
    gap.begin()

    assert gap.freed == [True] * 3


def test_state_in_use_stays_intact_and_is_freed_later(gap):
    lock = gap.node.context.nodes["lock"].machine.inner
    old = weakref.ref(lock)
    gap.begin()
    gap.end()

    assert gap.freed.count(False) == 1
    assert lock.statistics().locks_held == 1
    del lock
    gap.world.until(lambda: old() is None, 1, "the old state is freed")


def test_waiting_clients_are_served_after_the_gap(gap):
    world = gap.world
    gap.begin()

    async def pop_and_push():
        popper = await connect(gap.node)
        popper.writer.write(said("BLPOP", "list", 0))
        await (await connect(world.nodes["n1"]))("RPUSH", "list", "x")
        await asyncio.sleep(0.5)
        gap.is_held = False
        return await popper.heard()

    assert world.run(pop_and_push()) == [b"list", b"x"]


def test_leader_without_a_state_serves_after_the_restore(gap):
    world = gap.world
    gap.begin()

    for group in world.groups:
        leader = world.leader(group)
        leader.process.call_soon(leader.context.nodes[group].leadership.maybe_start, "n3")
    world.until(lambda: all(each.leads for each in gap.replicas), 10, "n3 leads")
    world.sleep(11)
    gap.end()

    world.run(write(world, "n3", "afterwards"))
    assert all(each.leads for each in gap.replicas)


def test_read_that_completes_just_before_the_drop_fails(gap):
    replica = gap.node.context.nodes["lock"]
    serve, chunks = replica.reads.serve, list(replica.machine.snapshot())

    def serve_and_drop(applied_index):
        serve(applied_index)
        if not replica.reads.count:
            replica.machine.drop()
            replica.snapshotter.restoring = replica.core.log.snapshot

    replica.reads.serve = serve_and_drop
    status, text = gap.world.run(ask(gap.world, "n3", "GET", "/lock/status?key=kept"))

    assert isinstance(replica.why_no_leader(), StillLoading)
    assert status == 503 and "snapshot is being restored" in text
    replica.machine.restore(chunks)


def test_failed_restore_stops_the_node(gap, monkeypatch):
    def fail(machine, chunks):
        raise ValueError("a malformed record")

    failures = []
    gap.world.on_exit = lambda node, process, failure: failures.append(failure)
    gap.begin()
    monkeypatch.setattr(ReplicatedMachine, "restore", fail)

    gap.is_held = False
    gap.world.until(lambda: bool(failures), 10, "the node exits")

    assert [str(each) for each in failures] == ["a malformed record"]


def test_node_stops_cleanly_during_the_gap(gap):
    failures = []
    gap.world.on_exit = lambda node, process, failure: failures.append(failure)
    gap.begin()

    gap.node.stop()
    gap.world.until(lambda: bool(failures), 10, "the node exits")

    assert failures == [None]
