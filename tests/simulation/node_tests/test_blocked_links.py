"""Tests the rules for links that lose only large packets, and that they do not apply to nodes that are only slow."""

import asyncio
import json
from collections import defaultdict
from contextlib import contextmanager, suppress
from itertools import count, pairwise
from random import Random

import aiohttp
import pytest

import mufakat
from mufakat._connection import nodes
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.http_requests import ask
from tests.simulation.fixtures.redis_world import NODES, SETTINGS, connect
from tests.simulation.fixtures.scraping import scrape, told

pytestmark = pytest.mark.long

WITHIN_S = 15
LARGE = "v" * 5_000
RELEASES = "a link is blocked: this node releases its clients"
STEPS_DOWN = "a link is blocked: this leader steps down"
RESUMES = "the link is no longer blocked"
SNAPSHOTS = {"MUFAKAT_SNAPSHOT_ENTRIES": "20", "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}
NO_TRANSFERS = {"MUFAKAT_SICK_LEADER_TRANSFER": "false"}
#: With these timeouts, a stream breaks before its silence causes an election. So only the rules move the leadership.
PATIENT = {"MUFAKAT_ELECTION_TIMEOUT_MIN_MS": "2400", "MUFAKAT_ELECTION_TIMEOUT_MAX_MS": "2500"}


@contextmanager
def cluster(*groups, seed=5, size=3, **settings):
    """Yields a world in which n1 leads. Its `actions` are the node and the text of each log line of the rules."""
    settings = {**(SETTINGS if "cache" in groups and size == 3 else {}), **settings}
    with mufakat_world(seed=seed, nodes=size, groups=groups, settings=settings) as world:
        world.until_all_serve()
        world.sleep(1)
        for group in groups:
            post(world, "n2", "/admin/transfer_leader", group=group, to="n1")
        world.actions = []

        def on_log(node, level, event, fields):
            if event in (RELEASES, STEPS_DOWN, RESUMES):
                world.actions.append((node, event))

        world.on_log = on_log
        yield world
        assert world.failures == []


def post(world, node, path, **body):
    return world.run(ask(world.url(node) + path, body), within_s=120)


async def request(world, node, path, body=None):
    async with aiohttp.request("GET" if body is None else "POST", world.url(node) + path, json=body) as response:
        return response.status, await response.text()


def start(world, work):
    return world.new_client().start(work, "client")


def group_status(world, node, group):
    return json.loads(world.run(request(world, node, "/status"))[1])["groups"][group]


def group_lag(world, node):
    replica = world.nodes[node].context.nodes.get("queue")
    return replica and replica.status().lag


def is_ready(world, node):
    return all(replica.status().ready for replica in world.nodes[node].context.nodes.values())


def keep_pushing(world, node, payload):
    """Pushes messages, and ignores the errors. Returns the list that gets the time of each success."""
    times_s = []

    async def push():
        while True:
            with suppress(aiohttp.ClientError):
                if (await request(world, node, "/queue/push", {"queue": "q", "payload": payload}))[0] == 200:
                    times_s.append(world.loop.time())
            await asyncio.sleep(0.5)

    start(world, push())
    return times_s


def limit_bandwidth(world, sender, to, bytes_per_s):
    world.network.link(world.nodes[sender].host, world.nodes[to].host).bytes_per_s = bytes_per_s


def fall_behind_a_snapshot(world, node):
    """The cache stores its values in the snapshot's file, and the queue stores its payloads beside it."""
    world.nodes[node].kill()
    for number in range(45):
        value = Random(number).randbytes(15_000).hex()
        if "queue" in world.groups:
            post(world, "n1", "/queue/push", queue="q", payload=value)
        else:
            post(world, "n1", "/cache/put", key=str(number), val=value)
    world.sleep(2)


def snapshots_received(world, node):
    context = world.nodes[node].context
    return context and any(each.snapshotter.installed for each in context.nodes.values())


# Clients are served

#: The directions that lose large packets, and the nodes that the client reaches. It starts at the first one.
HOLES = {
    "leader to follower": ([("n1", "n2")], ("n2", "n1", "n3")),
    "follower to leader": ([("n2", "n1")], ("n2", "n1", "n3")),
    "one link": ([("n1", "n2"), ("n2", "n1")], ("n2", "n1", "n3")),
    "around a follower": ([("n2", "nodes"), ("nodes", "n2")], ("n2", "n1", "n3")),
    "from the leader": ([("n1", "nodes")], ("n1", "n2", "n3")),
    "to the leader": ([("nodes", "n1")], ("n2", "n3")),
    "around the leader": ([("n1", "nodes"), ("nodes", "n1")], ("n1", "n2", "n3")),
    "to one follower and from the other": ([("n1", "n2"), ("n3", "n1")], ("n2", "n3")),
}


async def use_all_services(world, known, served):
    """Records in `served` the times at which each kind of client made progress."""

    def note(kind):
        served[kind].append(world.loop.time())

    async def repeat(kind, call):
        for number in count():
            with suppress(mufakat.MufakatError):
                await call(f"{number}{LARGE}")
                note(kind)
            await asyncio.sleep(0.5)

    async def lock(_):
        async with client.lock("a", ttl=2, wait=30):
            pass

    async def watch():
        async for _ in client.cache().watch("k"):
            note("watch")

    async with mufakat.connect([world.url(each) for each in known]) as client:

        @client.queue("q", visibility=2).worker()
        async def work(_):
            note("worker")

        sending, putting = repeat("send", client.queue("q").send), lambda value: client.cache().put("k", value)
        await asyncio.gather(client.run(), watch(), sending, repeat("put", putting), repeat("lock", lock))


@pytest.mark.nightly_except("5-leader to follower", "5-to the leader", "5-around the leader")
@pytest.mark.parametrize("hole", HOLES)
@pytest.mark.parametrize("seed", [5, 6, 7])
def test_clients_of_a_connected_majority_are_served_within_15_s(hole, seed, monkeypatch):
    monkeypatch.setattr(nodes, "random", lambda: 0.0)
    (directions, known), served = HOLES[hole], defaultdict(list)
    with cluster("lock", "queue", "cache", seed=seed) as world:
        for node in {*NODES} - {*known}:
            world.cut("clients", node)
        client = start(world, use_all_services(world, known, served))
        world.sleep(2)

        for sender, to in directions:
            world.lose_large_packets(sender, to, both_ways=False)
        began_s = world.loop.time()
        world.sleep(WITHIN_S + 10)

        assert not client.done()
        assert sorted(served) == ["lock", "put", "send", "watch", "worker"]
        for kind, times_s in served.items():
            later_s = [
                began_s + WITHIN_S,
                *(each for each in times_s if each > began_s + WITHIN_S),
                world.loop.time(),
            ]
            assert max(after - before for before, after in pairwise(later_s)) < 2, kind
        world.mend()
        world.until(lambda: all(is_ready(world, each) for each in NODES), 10, "all nodes are ready")


# A follower that receives no entries


def test_a_starved_follower_releases_its_clients_until_it_makes_progress():
    async def redis(*command):
        client = await connect(world.nodes["n2"])
        return await client.together(command)

    async def subscribe():
        client = await connect(world.nodes["n2"])
        await client.together(("SUBSCRIBE", "channel"))
        return await client.reader.read()

    with cluster("lock", "queue", "cache") as world:
        post(world, "n1", "/lock/acquire", key="a", owner="first", ttl=600)
        waits = [
            start(world, request(world, "n2", "/lock/acquire", {"key": "a", "owner": "second", "wait": 60})),
            start(world, request(world, "n2", "/queue/pop", {"queue": "empty", "wait": 60})),
        ]
        watch = start(world, request(world, "n2", "/cache/watch?key=k"))
        blocked, subscriber = start(world, redis("BLPOP", "list", 0)), start(world, subscribe())
        clients = [*waits, watch, blocked, subscriber]
        world.sleep(1)

        world.lose_large_packets("n1", "n2", both_ways=False)
        post(world, "n1", "/queue/push", queue="q", payload=LARGE)
        world.until(lambda: len(world.actions) == 3, WITHIN_S, "n2 finds its link blocked in each group")
        world.until(lambda: all(each.done() for each in clients), 1, "n2 releases its clients")

        assert [(503, "no_leader")] * 2 == [(it.result()[0], json.loads(it.result()[1])["reason"]) for it in waits]
        assert "no_leader" in watch.result()[1]
        assert b"LOADING Large messages do not pass" in said(blocked.result()[0])
        status, text = world.run(request(world, "n2", "/readyz"))
        assert status == 503 and "no entries have arrived from n1 for 5 s" in text
        assert "MTU" in group_status(world, "n2", "queue")["blocked_reason"]
        assert told(world.run(scrape(world, "n2")))["mufakat_link_blocked", "queue"] == 1
        keep_pushing(world, "n1", "small")
        world.sleep(30)
        assert world.actions == [("n2", RELEASES)] * 3

        world.mend()
        world.until(lambda: is_ready(world, "n2"), 10, "n2 is ready")
        assert world.actions[3:] == [("n2", RESUMES)] * 3


def test_a_follower_whose_snapshot_does_not_arrive_says_why():
    with cluster("queue", **SNAPSHOTS) as world:
        fall_behind_a_snapshot(world, "n2")
        world.lose_large_packets("n1", "n2", both_ways=False)

        world.nodes["n2"].start()
        world.until(lambda: world.actions, WITHIN_S, "n2 finds its link blocked")
        world.sleep(40)

        assert world.actions == [("n2", RELEASES)]


def remove_from_the_queue(world, node):
    assert post(world, "n1", "/admin/members", remove={"id": node, "group": "queue"})["changed"]


def test_a_follower_that_was_removed_from_its_blocked_group_serves_the_other_groups_again():
    with cluster("lock", "queue") as world:
        world.lose_large_packets("n1", "n2", both_ways=False)
        post(world, "n1", "/queue/push", queue="q", payload=LARGE)
        world.until(lambda: len(world.actions) == 2, WITHIN_S, "n2 finds its link blocked in each group")

        remove_from_the_queue(world, "n2")
        world.sleep(8)
        world.mend()
        world.until(lambda: world.actions[2:] == [("n2", RESUMES)] * 2, WITHIN_S, "n2 forgets the blocked link")

        assert post(world, "n2", "/lock/acquire", key="a", owner="me")["ok"]


@pytest.mark.parametrize("direction", [("n1", "n2"), ("n2", "n1")], ids=" to ".join)
def test_a_node_without_a_leader_stops_blaming_its_link(direction):
    with cluster("queue") as world:
        world.lose_large_packets(*direction, both_ways=False)
        keep_pushing(world, direction[0], LARGE)
        world.until(lambda: world.actions, WITHIN_S, "n2 finds its link blocked")

        for each in ("n1", "n3"):
            world.nodes[each].kill()
        world.until(lambda: ("n2", RESUMES) in world.actions, 20, "n2 forgets the blocked link")

        assert "MTU" not in group_status(world, "n2", "queue")["not_ready_reason"]


# A follower that cannot send


def test_a_follower_that_cannot_forward_releases_its_clients_until_its_link_works():
    with cluster("queue") as world:
        world.lose_large_packets("n2", "n1", both_ways=False)

        keep_pushing(world, "n2", LARGE)
        world.until(lambda: world.actions, 8, "n2 finds its link blocked")
        world.sleep(30)

        assert world.actions == [("n2", RELEASES)]
        assert "no large message has reached n1" in group_status(world, "n2", "queue")["not_ready_reason"]
        world.mend()
        world.until(lambda: is_ready(world, "n2"), 7, "n2 is ready")


def block_both_followers(world):
    """Sends large requests first to n2, then also to n3. If both streams broke at once, an election would follow."""
    first = keep_pushing(world, "n2", LARGE)
    world.until(lambda: world.actions, 8, "n2 finds its link blocked")
    return first, keep_pushing(world, "n3", LARGE)


def test_a_leader_that_gets_no_large_requests_from_a_majority_steps_down():
    with cluster("queue", **NO_TRANSFERS) as world:
        world.lose_large_packets("nodes", "n1", both_ways=False)

        pushed = block_both_followers(world)
        world.until(lambda: all(pushed), WITHIN_S, "both followers serve large requests")

        assert [("n1", STEPS_DOWN)] == [each for each in world.actions if each[1] == STEPS_DOWN]
        assert "n2, n3 have had a blocked link" in group_status(world, "n1", "queue")["step_down_reason"]


def test_the_leader_stays_and_serves_if_no_link_carries_large_requests():
    with cluster("queue", **NO_TRANSFERS) as world:
        world.lose_large_packets("nodes", "nodes")

        block_both_followers(world)
        world.sleep(30)

        assert sorted(world.actions) == [("n2", RELEASES), ("n3", RELEASES)]
        assert world.run(request(world, "n1", "/queue/push", {"queue": "q", "payload": "small"}))[0] == 200


# A leader that cannot replicate


def overtake_the_stream(world):
    """Fills the leader's streams, so that its heartbeats use other connections and keep the followers content."""
    for _ in range(4):
        start(world, request(world, "n1", "/queue/push", {"queue": "q", "payload": "v" * 200_000}))


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.nightly)])
def test_a_leader_that_cannot_replicate_steps_down_and_lets_another_node_win(size):
    with cluster("queue", size=size, **PATIENT) as world:
        term = world.nodes["n1"].context.nodes["queue"].term
        world.lose_large_packets("n1", "nodes", both_ways=False)

        overtake_the_stream(world)
        world.sleep(4.9)
        assert world.actions == []
        world.until(lambda: world.leader("queue") not in (None, world.nodes["n1"]), 5, "another node leads")
        post(world, "n2", "/queue/push", queue="q", payload=LARGE)
        world.sleep(20)

        assert world.actions == [("n1", STEPS_DOWN), ("n1", RELEASES)]
        status = group_status(world, "n1", "queue")
        assert status["step_down_reason"].startswith(f"in term {term}, no large message has reached n2, n3")
        assert told(world.run(scrape(world, "n1")))["mufakat_blocked_step_downs_total", "queue"] == 1
        world.mend()
        world.until(lambda: is_ready(world, "n1"), 7, "n1 is ready")


def test_a_leader_stays_if_no_other_node_could_win():
    with cluster("queue", **PATIENT) as world:
        world.nodes["n3"].kill()
        world.lose_large_packets("n1", "n2", both_ways=False)

        overtake_the_stream(world)
        world.sleep(20)

        assert world.actions == []
        world.nodes["n3"].start()
        world.lose_large_packets("n1", "n3", both_ways=False)
        world.until(lambda: ("n1", STEPS_DOWN) in world.actions, WITHIN_S, "n1 steps down")


# Slow is not blocked


@pytest.mark.nightly_except("n2+n3")
@pytest.mark.parametrize("slow", [("n1",), ("n2",), ("n2", "n3"), NODES], ids="+".join)
def test_a_slow_disk_is_no_blocked_link(slow):
    settings = {**PATIENT, **NO_TRANSFERS, "MUFAKAT_ELECTION_TIMEOUT_LIMIT_MS": "20000"}
    with cluster("queue", **settings) as world:
        for each in slow:
            world.nodes[each].disk.delay_s = (7.0, 7.0)

        # These entries fill the leader's window for a slow follower.
        for _ in range(80):
            start(
                world, request(world, "n3" if slow == ("n1",) else "n1", "/queue/push", {"queue": "q", "payload": 1})
            )
            world.sleep(0.005)
        world.sleep(16)

        assert world.actions == []


def test_a_disk_that_hangs_on_a_new_term_is_no_blocked_link():
    """The follower cannot reply before its term is durable, so the leader sends it no entries."""
    with cluster("queue") as world:
        world.isolate("n1")
        world.sleep(5)
        world.nodes["n1"].disk.hang()

        world.mend()
        world.sleep(WITHIN_S)

        assert group_lag(world, "n1") and world.actions == []


@pytest.mark.nightly_except("n2+n3")
@pytest.mark.parametrize("paused", [("n1",), ("n2", "n3"), NODES], ids="+".join)
def test_overload_is_no_blocked_link(paused):
    """The pauses grow slowly, so that the election timeout follows them up to its limit."""
    with cluster("queue") as world:
        for each in NODES:
            keep_pushing(world, each, LARGE)

        for pause_s in (0.4, 0.4, 0.4, 1.5, 1.5, 1.5, 3, 4.5, 4.5, 4.9, 7):
            for each in paused:
                world.nodes[each].freeze()
            world.sleep(pause_s)
            for each in paused:
                world.nodes[each].thaw()
            world.sleep(0.05)
        world.sleep(6)

        assert world.actions == []


@pytest.mark.parametrize(
    ("writer", "slow"),
    [("n1", [("n1", "n2")]), ("n1", [("n1", "n2"), ("n1", "n3")]), ("n2", [("n2", "n1")])],
    ids=["to one follower", "to both followers", "to the leader"],
)
def test_one_large_entry_on_a_slow_link_is_no_blocked_link(writer, slow):
    """The entries of the other group wait behind that entry."""
    with cluster("lock", "queue", **PATIENT, **NO_TRANSFERS) as world:
        for sender, to in slow:
            limit_bandwidth(world, sender, to, 110_000)
        queues = [world.nodes[each].context.nodes["queue"] for each in NODES]
        index, began_s = queues[0].applied_index(), world.loop.time()

        start(world, request(world, writer, "/queue/push", {"queue": "q", "payload": "v" * 900_000}))
        world.sleep(0.5)
        start(world, request(world, "n1", "/lock/acquire", {"key": "a", "owner": "me"}))
        world.until(lambda: all(each.applied_index() > index for each in queues), 60, "all nodes have the entry")

        assert world.loop.time() - began_s > 8
        assert world.actions == []


@pytest.mark.parametrize("group", ["cache", "queue"])
@pytest.mark.parametrize("cause", ["link", "disk"])
def test_a_slow_snapshot_transfer_is_no_blocked_link(cause, group):
    with cluster(group, **SNAPSHOTS) as world:
        fall_behind_a_snapshot(world, "n2")
        world.nodes["n2"].start()
        if cause == "link":
            limit_bandwidth(world, "n1", "n2", 40_000)
        else:
            world.nodes["n2"].disk.delay_s = (6.0, 6.0)
        began_s = world.loop.time()

        world.until(lambda: snapshots_received(world, "n2"), 120, "n2 has the snapshot")

        assert world.loop.time() - began_s > 12
        assert world.actions == []


def test_the_removal_of_a_follower_that_is_behind_is_no_blocked_link():
    with cluster("lock", "queue", **SNAPSHOTS, **NO_TRANSFERS) as world:
        fall_behind_a_snapshot(world, "n2")
        world.nodes["n2"].start()
        limit_bandwidth(world, "n1", "n2", 40_000)
        world.until(lambda: world.nodes["n2"].context and group_lag(world, "n2"), 10, "n2 knows that it is behind")
        world.sleep(2)

        remove_from_the_queue(world, "n2")
        limit_bandwidth(world, "n1", "n2", 0)
        world.sleep(30)

        assert world.actions == []


def test_a_partition_is_no_blocked_link():
    with cluster("queue") as world:
        for each in NODES:
            keep_pushing(world, each, LARGE)

        for node, seconds in (("n2", 8), ("n1", 8), ("n3", 4.5)):
            world.isolate(node)
            world.sleep(seconds)
            world.mend()
            world.sleep(6)

        assert world.actions == []


def test_a_partition_of_a_follower_that_is_behind_is_no_blocked_link():
    with cluster("queue") as world:
        limit_bandwidth(world, "n1", "n2", 110_000)
        post(world, "n1", "/queue/push", queue="q", payload="v" * 900_000)
        world.until(lambda: group_lag(world, "n2"), 5, "n2 knows that it is behind")

        world.isolate("n2")
        world.sleep(15)

        assert world.actions == []
