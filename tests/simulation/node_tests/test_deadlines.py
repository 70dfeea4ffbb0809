"""Tests that a request with a deadline waits for a slow cluster, and still fails quickly on a broken one."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from itertools import permutations
from unittest.mock import AsyncMock

import aiohttp
import pytest

import mufakat
from mufakat._connection.calls import Calls
from mufakat._connection.websocket import NoWebSocket
from mufakat_server.raft.requests import flow_control
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import RedisClient
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long

PUT = "/cache/put", {"key": "k", "val": 1}
LARGE = "x" * 200_000
#: With these settings, timeouts do not adapt. Only progress can then extend a request.
FIXED = {"ELECTION_TIMEOUT_MIN_MS": 8_000, "ELECTION_TIMEOUT_MAX_MS": 9_000}


@contextmanager
def cluster(groups=("cache",), **settings):
    variables = {f"MUFAKAT_{name}": str(value) for name, value in {"REDIS_PORT": REDIS_PORT, **settings}.items()}
    with mufakat_world(seed=1, groups=groups, settings=variables) as world:
        world.sleep(2)
        yield world
        assert world.failures == []


def links(world):
    return [world.network.link(*pair) for pair in permutations(world.hosts("nodes"), 2)]


def slow_down(world):
    """Raises the round trip between the nodes to 1.7 s, gradually, so that the election timeouts can follow."""
    for one_way_ms in (100, 200, 350, 600, 850):
        for link in links(world):
            link.delay_us = (1000 * one_way_ms,) * 2
        world.sleep(10 * one_way_ms / 1000)


def slow_disks(world, seconds):
    for node in world.nodes.values():
        node.disk.delay_s = (seconds, seconds)


def follower_of(world, group="cache"):
    return next(node for node in world.nodes.values() if node is not world.leader(group))


async def ask(world, node, path, body=None, timeout_ms=10_000, after_s=0.0):
    """Returns the status of one HTTP request."""
    await asyncio.sleep(after_s)
    headers = {} if timeout_ms is None else {"Mufakat-Timeout-Ms": str(timeout_ms)}
    method = "GET" if body is None else "POST"
    async with aiohttp.request(method, world.url(node.name) + path, json=body, headers=headers) as response:
        return response.status


async def redis(node, *commands):
    """Returns the reply to the last command."""
    client = RedisClient(*await asyncio.open_connection(node.host.address, REDIS_PORT))
    return (await client.together(*commands))[-1]


def keep_writing(world, group):
    """Makes the log advance once per second."""

    async def write():
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(ask(world, world.leader(group), *REQUESTS[group][0]))
                await asyncio.sleep(1)

    world.new_client().start(write(), "write")


def together(world, *requests):
    async def gather():
        return await asyncio.gather(*requests)

    return world.run(gather())


@pytest.fixture
def world():
    with cluster() as world:
        yield world


@pytest.fixture(params=["stream", "http"])
def attempts(request, monkeypatch):
    """Selects the library's protocol, and records the operation of each attempt."""
    if request.param == "http":
        monkeypatch.setattr("mufakat._connection.nodes.open_websocket", AsyncMock(side_effect=NoWebSocket))
    operations, attempt = [], Calls._try

    def record(calls, link, operation, *rest):
        operations.append(operation)
        return attempt(calls, link, operation, *rest)

    monkeypatch.setattr(Calls, "_try", record)
    return operations


# A slow cluster

REQUESTS = {
    "lock": [
        ("/lock/acquire", {"key": "a", "client_id": "c"}),
        ("/lock/acquire", {"key": "a", "client_id": "d", "wait": 0.1}),
        ("/lock/status?key=a", None),
    ],
    "queue": [("/queue/enq", {"value": 1}), ("/queue/deq", {"wait": 0.1}), ("/queue/list", None)],
    "cache": [
        PUT,
        ("/cache/get", {"key": "k"}),
        ("/cache/get", {"key": "missing"}),
        ("/cache/get", {"key": "leased", "lease_ttl": 30}),
        ("/cache/mget", {"keys": ["k", "missing"]}),
    ],
}


@pytest.mark.parametrize("group", REQUESTS)
@pytest.mark.nightly_except("cache")
def test_only_requests_with_a_deadline_wait_for_a_slow_group(group):
    with cluster((group,)) as world:
        slow_down(world)
        keep_writing(world, group)
        world.sleep(3)
        node = follower_of(world, group)

        for request in REQUESTS[group]:
            patient, plain = together(world, ask(world, node, *request), ask(world, node, *request, None))

            assert patient == 200 and plain in (503, 504), request[0]


def test_redis_commands_wait_although_a_round_trip_is_longer_than_the_read_lease(world):
    world.run(redis(world.leader("cache"), ("MSET", "a", 1, "b", 2)))
    slow_down(world)
    keep_writing(world, "cache")
    world.sleep(3)
    cases = [
        ([("SET", "c", 3)], "OK"),
        ([("GET", "a")], b"1"),
        ([("MGET", "a", "b", "missing")], [b"1", b"2", None]),
        ([("KEYS", "a*")], [b"a"]),
        ([("WATCH", "a"), ("MULTI",), ("INCR", "n"), ("EXEC",)], [1]),
        ([("EVAL", "return redis.call('GET', KEYS[1])", 1, "a")], b"1"),
        ([("EVAL", "return redis.call('INCR', KEYS[1])", 1, "n")], 2),
        ([("SUBSCRIBE", "c")], [b"subscribe", b"c", 1]),
    ]

    for commands, reply in cases:
        assert reply == world.run(redis(follower_of(world), *commands))


@pytest.mark.parametrize(
    ("settings", "timeout_ms", "status"),
    [
        ({}, 10_000, 200),
        ({}, 2_000, 504),
        ({"REQUEST_TIMEOUT_MS": 1_800}, 10_000, 504),
        ({"REQUEST_TIMEOUT_LIMIT_MS": 2_000}, 10_000, 504),
        ({"REQUEST_TIMEOUT_MS": 1_800, "REQUEST_TIMEOUT_LIMIT_MS": 5_000}, 10_000, 200),
    ],
)
def test_progress_extends_a_write_within_its_deadline_and_the_settings(settings, timeout_ms, status):
    """The second write waits for two disk syncs."""
    with cluster(**FIXED, **settings) as world:
        slow_disks(world, 1.4)
        node = world.leader("cache")

        assert [200, status] == together(world, ask(world, node, *PUT), ask(world, node, *PUT, timeout_ms, 0.1))


def test_large_writes_succeed_on_a_congested_network(world):
    """The streams between the nodes are backed up, so heartbeats overtake other messages."""
    for link in links(world):
        link.bytes_per_s = 1_000_000
    nodes = [*world.nodes.values()] * 4

    statuses = together(
        world,
        *(ask(world, node, "/cache/put", {"key": "k", "val": LARGE}) for node in nodes),
        *(redis(node, ("SET", number, LARGE)) for number, node in enumerate(nodes)),
    )

    assert {200: 12, "OK": 12} == Counter(statuses)


def test_overload_rejects_writes_before_they_are_accepted(monkeypatch):
    """One write runs per second. Those that start within half of the deadline succeed."""
    monkeypatch.setattr(flow_control, "LARGE_BYTES_MAX", 1)
    with cluster(**FIXED) as world:
        slow_disks(world, 0.9)
        node = world.leader("cache")
        log = node.context.nodes["cache"].core.log
        before = log.last_index

        statuses = together(world, *(ask(world, node, "/cache/put", {"key": "k", "val": LARGE}) for _ in range(15)))

        assert ({200: 6, 429: 9}, 6) == (Counter(statuses), log.last_index - before)


def test_stream_requests_wait_for_their_quota(monkeypatch):
    monkeypatch.setattr(flow_control, "QUOTA", 1)

    async def write_through_a_relay(world):
        async with aiohttp.ClientSession() as session, session.ws_connect(f"{world.url('n1')}/stream?node=n2") as ws:
            await ws.receive()
            await ws.send_json([[n, "queue.enq", {"value": n}, {"timeout_ms": 10_000}] for n in range(1, 9)])
            statuses = []
            while len(statuses) < 8:
                statuses += [status for _, status, _ in await ws.receive_json()]
            return Counter(statuses)

    with cluster(("queue",), **FIXED) as world:
        slow_disks(world, 0.9)

        assert {200: 6, 429: 2} == world.run(write_through_a_relay(world))


@pytest.mark.parametrize("is_starting", [False, True])
def test_own_pause_does_not_count_as_a_lack_of_progress(is_starting):
    with cluster(**FIXED) as world:
        node = follower_of(world)
        for link in links(world):
            link.delay_us = (100_000, 100_000)
        if is_starting:
            node.kill()
            node.start()
            world.until(lambda: node.is_serving, 5, "the node listens")

        async def pause():
            await asyncio.sleep(0.05)
            assert is_starting == bool(node.context.starting)
            node.freeze()
            await asyncio.sleep(2.5)
            node.thaw()

        assert [200, "OK", None] == together(world, ask(world, node, *PUT), redis(node, ("SET", "r", 1)), pause())


def test_lock_wait_gets_its_result_although_pauses_delay_cluster_time():
    with cluster(("lock",), **FIXED) as world:
        node, leader = follower_of(world, "lock"), world.leader("lock")
        world.run(ask(world, node, "/lock/acquire", {"key": "a", "client_id": "c"}))

        async def pause():
            for _ in range(8):
                await asyncio.sleep(0.2)
                leader.freeze()
                await asyncio.sleep(0.8)
                leader.thaw()

        waiting = ask(world, node, "/lock/acquire", {"key": "a", "client_id": "d", "wait": 8}, 18_000)
        assert [200, None] == together(world, waiting, pause())


# A broken cluster


@pytest.mark.parametrize("at_leader", [True, False])
@pytest.mark.parametrize("fault", ["kill", "freeze", "hang", "kill when slow"])
def test_request_fails_quickly_if_the_other_nodes_fail(world, fault, at_leader):
    if fault == "kill when slow":
        slow_down(world)
    node = world.leader("cache") if at_leader else follower_of(world)
    for other in world.nodes.values():
        if other is not node:
            {"freeze": other.freeze, "hang": other.disk.hang}.get(fault, other.kill)()
    began_s = world.loop.time()

    statuses = together(world, ask(world, node, *PUT), ask(world, node, "/cache/get", {"key": "a", "lease_ttl": 1}))

    assert set(statuses) <= {503, 504}
    assert world.loop.time() - began_s < 2.1


def test_invalid_timeout_is_rejected(world):
    node = world.leader("cache")
    texts = ("", "-1", "1.5", "10s", "٣", "9" * 16, "9" * 15, "0")

    assert [400] * 6 + [200] * 2 == [world.run(ask(world, node, *PUT, text)) for text in texts]


# The library


def test_library_sends_a_request_once_to_a_slow_node(attempts):
    async def use(world):
        async with mufakat.connect(world.url(follower_of(world, "lock").name)) as client:
            began_s = world.loop.time()
            async with client.lock("a", wait=0, ttl=60):
                return world.loop.time() - began_s, [*attempts]

    with cluster(("lock",)) as world:
        slow_down(world)
        seconds, sent = world.run(use(world))

    assert seconds > 3.3 and sent == ["lock.acquire"]


def test_library_leaves_a_frozen_node_after_three_seconds(world, attempts):
    nodes = {world.url(name): node for name, node in world.nodes.items()}

    async def use():
        async with mufakat.connect([*nodes]) as client:
            nodes[(await client.calls.nodes.find("cache")).address].freeze()
            began_s = world.loop.time()
            await client.ask("cache.put", PUT[1])
            return world.loop.time() - began_s

    assert 3 <= world.run(use()) < 3.8
    assert ["cache.put"] * 2 == attempts


def test_timeout_of_a_renewal_does_not_keep_other_calls_at_a_frozen_node():
    async def use(world):
        nodes = {world.url(name): node for name, node in world.nodes.items()}
        async with mufakat.connect([*nodes]) as client, client.lock("a", ttl=4):
            nodes[(await client.calls.nodes.find("lock")).address].freeze()
            began_s = world.loop.time()
            await client.ask("lock.status", {"key": "a"})
            return world.loop.time() - began_s

    with cluster(("lock",)) as world:
        assert 3 <= world.run(use(world)) < 3.8


@pytest.mark.parametrize(("is_frozen", "pause_s", "count"), [(True, 0.6, 2), (False, 3.5, 1)])
def test_client_that_pauses_often_leaves_only_a_frozen_node(attempts, is_frozen, pause_s, count):
    async def use(world):
        nodes = {world.url(name): node for name, node in world.nodes.items()}
        async with mufakat.connect([*nodes]) as client:
            if is_frozen:
                nodes[(await client.calls.nodes.find("queue")).address].freeze()
            wait = 0 if is_frozen else 20
            await client.calls.ask("queue.deq", {"wait": wait}, wait=wait)

    with cluster(("queue",)) as world:
        process = world.new_client()
        task = process.start(use(world), "use")
        while not task.done():
            world.sleep(0.2)
            process.freeze()
            world.sleep(pause_s)
            process.thaw()

        task.result()
        assert ["queue.deq"] * count == attempts
