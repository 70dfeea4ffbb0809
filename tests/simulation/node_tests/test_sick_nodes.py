"""Makes the simulated node n1 sick, and checks that the group routes around it."""

import asyncio
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import product

import aiohttp
import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.simulation.fixtures.http_requests import ask
from tests.simulation.fixtures.redis_world import NODES, SETTINGS, connect
from tests.simulation.health.run import TRANSFER

pytestmark = pytest.mark.long

WITHIN_S, NORMAL_MS = 10, 10


@contextmanager
def cluster(leader, group="cache", nodes=3, **settings):
    with mufakat_world(seed=5, nodes=nodes, groups=(group,), settings={**SETTINGS, **settings}) as world:
        world.sleep(1)
        post(world, "n2", "/admin/transfer_leader", group=group, to=leader)
        yield world
        assert world.failures == []


def post(world, node, path, **body):
    return world.run(ask(world.url(node) + path, body), within_s=30)


async def request(url, body=None):
    async with aiohttp.request("GET" if body is None else "POST", url, json=body) as response:
        return response.status, await response.json()


def keep_writing(world):
    """Writes a key through n2 while n1 reads it. Returns the list that gets the milliseconds of each write."""
    took_ms = []

    async def write():
        client = await connect(world.nodes["n2"])
        while True:
            began_us = world.loop.now_us
            await client.together(("SET", "key", began_us))
            took_ms.append((world.loop.now_us - began_us) / 1000)
            await asyncio.sleep(0.2)

    async def read():
        while True:
            with suppress(aiohttp.ClientError):
                await request(world.url("n1") + "/cache/get", {"key": "key"})
            await asyncio.sleep(0.2)

    for work in (write, read):
        world.new_client().start(work(), work.__name__)
    return took_ms


async def master(sentinel):
    return (await (await connect(sentinel)).together(("SENTINEL", "get-master-addr-by-name", "mufakat")))[0][0]


def causes(world, judge="n3"):
    return {name: each.cause for name, each in world.nodes[judge].context.host_state.verdict.sick.items()}


def links(world, name):
    host, others = world.nodes[name].host, [world.nodes[each].host for each in world.nodes if each != name]
    return [world.network.link(*pair) for other in others for pair in ((host, other), (other, host))]


def distant(world, name="n1"):
    for link in links(world, name):
        link.delay_us = (70_000, 80_000)


def lossy(world, name="n1"):
    for link in links(world, name):
        link.loss_permille = 50


def slow_disk(world, name="n1"):
    world.nodes[name].disk.delay_s = (0.1, 0.1)


def hung_disk(world, name="n1"):
    world.nodes[name].disk.hang()


def repeat(world, begin, length_us, end, period_us):
    begin()
    world.loop.after(length_us, end)
    world.loop.after(period_us, repeat, world, begin, length_us, end, period_us)


def throttled(world, name="n1"):
    repeat(world, world.nodes[name].freeze, 80_000, world.nodes[name].thaw, 101_000)


def crashing(world):
    repeat(world, world.nodes["n1"].kill, 1_000_000, world.nodes["n1"].start, 4_000_000)


FAULTS = {
    distant: "slow_network",
    lossy: "slow_network",
    slow_disk: "slow_disk",
    hung_disk: "stuck_disk",
    throttled: "slow_processor",
    crashing: "unstable_connection",
}


@pytest.mark.parametrize(
    ("fault", "leader"), [each for each in product(FAULTS, NODES[:2]) if each != (slow_disk, "n1")]
)
def test_a_sick_node_loses_its_leadership_its_lease_and_its_sentinel_clients(fault, leader):
    with cluster(leader) as world:
        took_ms = keep_writing(world)

        fault(world)
        world.sleep(WITHIN_S)
        took_ms.clear()
        world.sleep(1.5)

        assert [causes(world, judge) for judge in NODES] == [{"n1": FAULTS[fault]}] * 3
        assert world.leader("cache").name != "n1"
        assert not world.nodes["n1"].context.nodes["cache"].may_serve_locally()
        assert max(took_ms) < NORMAL_MS
        assert [world.run(master(world.nodes[name])) for name in ("n2", "n3")] == [b"n3", b"n2"]


def test_a_leader_with_a_slow_disk_stays_and_delays_no_write():
    with cluster("n1") as world:
        took_ms = keep_writing(world)

        slow_disk(world)
        world.sleep(WITHIN_S)

        assert [causes(world, judge) for judge in NODES] == [{"n1": "slow_disk"}] * 3
        assert world.leader("cache").name == "n1"
        assert max(took_ms) < NORMAL_MS
        assert [world.run(master(world.nodes[name])) for name in ("n2", "n3")] == [b"n3", b"n2"]


@pytest.mark.parametrize("fault", [distant, lossy, slow_disk, throttled])
def test_nothing_moves_if_all_nodes_are_slow(fault):
    with cluster("n1") as world:
        keep_writing(world)

        for name in NODES:
            fault(world, name)
        world.sleep(WITHIN_S)

        assert [event for event in world.cover if "sick" in event] == []


def test_a_sick_leader_stays_if_its_followers_cannot_reach_each_other():
    with cluster("n1") as world:
        keep_writing(world)
        world.cut("n2", "n3")
        throttled(world)
        world.sleep(WITHIN_S)

        assert causes(world, "n1") == {"n1": "slow_processor"}
        assert [each.context.nodes["cache"].leader for each in world.nodes.values()] == ["n1"] * 3


@pytest.mark.parametrize(("fault", "stays"), [(distant, True), (hung_disk, False)])
def test_after_a_lost_connection_between_followers_only_a_stuck_leader_hands_over(fault, stays):
    with cluster("n1") as world:
        keep_writing(world)
        world.cut("n2", "n3")
        world.sleep(4)
        world.mend()
        world.sleep(WITHIN_S)

        fault(world)
        world.sleep(WITHIN_S)

        assert causes(world) == {"n1": FAULTS[fault]}
        assert (world.leader("cache").name == "n1") == stays


@pytest.mark.parametrize("how", ["stop", "kill", "freeze"])
def test_a_stopped_member_does_not_keep_a_sick_leader_in_place(how):
    with cluster("n1", nodes=5) as world:
        keep_writing(world)
        distant(world)
        world.sleep(1.5)

        getattr(world.nodes["n5"], how)()

        world.until(lambda: world.leader("cache") not in (None, world.nodes["n1"]), WITHIN_S, "n1 has stepped down")
        assert world.cover[f"log: {TRANSFER}"] == 1


def test_a_member_with_a_lost_disk_does_not_keep_a_sick_leader_in_place():
    """That member is connected, but its reports do not arrive."""
    with cluster("n1", nodes=5) as world:
        world.nodes["n5"].lose_disk()
        world.nodes["n5"].start()
        world.sleep(3)

        distant(world)

        world.until(lambda: world.leader("cache") not in (None, world.nodes["n1"]), WITHIN_S, "n1 has stepped down")
        assert world.cover[f"log: {TRANSFER}"] == 1


def test_the_backlog_for_a_frozen_member_is_no_saturation():
    with cluster("n1", "queue", nodes=5) as world:
        world.nodes["n5"].freeze()
        for _ in range(10):
            post(world, "n1", "/queue/push", queue="q", payload="x" * 100_000)

        distant(world)

        world.until(lambda: world.leader("queue") not in (None, world.nodes["n1"]), WITHIN_S, "n1 has stepped down")
        assert world.cover[f"log: {TRANSFER}"] == 1


def test_a_leader_that_alone_is_unstable_hands_over():
    with cluster("n2", "lock") as world:
        for _ in range(2):
            for each in tuple(world.nodes["n1"].host.sockets):
                if each.peer is not None:
                    each.reset_by_network()
            world.sleep(3)

        # A loss during its leadership would have caused an election.
        post(world, "n1", "/admin/transfer_leader", group="lock", to="n1")
        world.sleep(1)

        assert (causes(world), world.cover[f"log: {TRANSFER}"]) == ({"n1": "unstable_connection"}, 1)
        assert world.leader("lock").name != "n1"


@pytest.mark.parametrize("entry", ["n1", "n2"])
def test_the_leader_stays_if_the_load_fills_all_links(entry):
    async def write(key):
        while True:
            await request(world.url(entry) + "/cache/put", {"key": key, "val": "x" * 16_000})

    with cluster("n1") as world:
        for link in (*links(world, "n1"), *links(world, "n2")):
            link.bytes_per_s = 200_000
        for key in "abcdefgh":
            world.new_client().start(write(key), "write")
        world.sleep(2 * WITHIN_S)

        assert (world.leader("cache").name, world.cover[f"log: {TRANSFER}"]) == ("n1", 0)


def test_the_leadership_returns_if_the_successor_loses_a_member():
    with cluster("n1") as world:
        distant(world)
        world.until(lambda: world.leader("cache") not in (None, world.nodes["n1"]), WITHIN_S, "n1 has stepped down")

        world.cut("n2", "n3")
        world.sleep(WITHIN_S)
        world.mend()
        world.sleep(2 * WITHIN_S)

        assert (world.leader("cache").name, causes(world)) == ("n1", {"n1": "slow_network"})


def test_neither_a_short_outage_nor_the_choice_of_an_operator_is_corrected():
    with cluster("n1", "lock") as world:
        distant(world)
        world.sleep(4 * WITHIN_S)
        successor = world.leader("lock").name
        other = ({"n2", "n3"} - {successor}).pop()

        world.cut("n2", "n3")
        world.sleep(1.5)
        world.mend()
        world.sleep(WITHIN_S)
        assert world.leader("lock").name == successor

        post(world, other, "/admin/transfer_leader", group="lock", to=other)
        world.sleep(1)
        world.cut("n2", "n3")
        world.sleep(WITHIN_S)
        assert world.leader("lock").name == other


def test_a_link_that_is_down_does_not_make_other_links_look_slow():
    with cluster("n1") as world:
        for name in NODES:
            distant(world, name)
        repeat(world, partial(world.cut, "n2", "n3"), 8_000_000, world.mend, 12_000_000)
        world.sleep(2.5 * WITHIN_S)

        assert [event for event in world.cover if "sick" in event] == []


def test_a_recovered_follower_does_not_keep_a_slow_leader_in_place():
    with cluster("n1") as world:
        keep_writing(world)
        slow_disk(world, "n3")
        world.until(lambda: causes(world), WITHIN_S, "n3 is sick")
        world.heal()
        world.sleep(3)

        distant(world)

        world.until(lambda: causes(world) == {"n1": "slow_network"}, 6, "n1 is sick instead")
        world.until(lambda: world.leader("cache") not in (None, world.nodes["n1"]), 1, "n1 has stepped down")


@pytest.mark.parametrize("stays_s", [0, WITHIN_S])
def test_a_symptom_that_follows_the_leadership_gives_no_second_verdict(stays_s):
    with cluster("n1") as world:
        distant(world)
        world.until(lambda: world.leader("cache") not in (None, world.nodes["n1"]), WITHIN_S, "n1 has stepped down")
        successor = world.leader("cache")
        world.sleep(stays_s)

        world.heal()
        distant(world, successor.name)
        world.sleep(2 * WITHIN_S)

        assert causes(world) == ({successor.name: "slow_network"} if stays_s else {})
        assert (world.leader("cache") is successor) == (not stays_s)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [({"MUFAKAT_SICK_LEADER_TRANSFER": "false"}, {"n1": "slow_network"}), ({"MUFAKAT_SICK_DELAY_MS": "200"}, {})],
)
def test_settings_let_a_distant_leader_stay(settings, expected):
    with cluster("n1", "lock", **settings) as world:
        distant(world)
        world.sleep(WITHIN_S)

        assert (world.leader("lock").name, causes(world)) == ("n1", expected)


def test_a_slow_node_reads_correctly_votes_when_needed_and_gets_its_lease_back():
    with cluster("n2") as world:
        distant(world)
        world.until(lambda: causes(world), WITHIN_S, "n1 is sick")
        for value in range(4):
            if value == 2:
                world.nodes["n3"].kill()
            post(world, "n2", "/cache/put", key="key", val=value)
            assert post(world, "n1", "/cache/get", key="key")["val"] == value

        world.heal()

        world.until(world.nodes["n1"].context.nodes["cache"].may_serve_locally, 20, "n1 has a lease")


@pytest.mark.parametrize("is_restart", [True, False])
def test_clean_restarts_and_requested_partitions_make_no_node_sick(is_restart):
    with cluster("n2", "lock", MUFAKAT_ALLOW_PARTITIONS="true") as world:
        for _ in range(4):
            if is_restart:
                world.nodes["n1"].stop()
            else:
                post(world, "n1", "/admin/partition", seconds=2)
            world.sleep(2)
            world.nodes["n1"].start()
            world.sleep(1)

        assert [event for event in world.cover if "sick" in event] == []


@pytest.mark.parametrize("is_full", [False, True], ids=["hung", "full"])
def test_a_stuck_node_sends_its_lock_waiter_away_and_that_waiter_blocks_nobody(is_full):
    with cluster("n2", "lock", MUFAKAT_WAL_SEGMENT_BYTES="4096") as world:
        url, disk = world.url("n1"), world.nodes["n1"].disk
        post(world, "n2", "/lock/acquire", key="A", client_id="holder", ttl=600)
        body = {"key": "A", "client_id": "waiter", "wait": 60, "ttl": 600}
        waiting = world.new_client().start(request(url + "/lock/acquire", body), "wait")
        world.sleep(1)

        disk.is_full = is_full
        if not is_full:
            disk.hang()
        for number in range(70):
            post(world, "n2", "/lock/acquire", key=f"{number:0100}", client_id="other")
        world.until(waiting.done, WITHIN_S, "the waiter has a response")
        world.sleep(1)

        assert waiting.result()[0] in (503, 504)
        assert world.run(request(url + "/readyz"))[0] == 503
        status, refusal = world.run(request(url + "/lock/acquire", {"key": "B", "client_id": "other"}))
        assert (status, refusal["reason"]) == (503, "storage_failed")
        post(world, "n2", "/lock/release", key="A", client_id="holder")
        assert post(world, "n2", "/lock/acquire", key="A", client_id="next", wait=20)["ok"]

        world.heal()
        world.until(lambda: world.nodes["n1"].context.nodes["lock"].status().ready, 3, "n1 is ready")


def test_a_stuck_node_ends_the_waits_of_its_cache_clients():
    async def subscribe():
        client = await connect(world.nodes["n1"])
        await client.together(("PSUBSCRIBE", "*"))
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            while True:
                await client._read()

    async def pop():
        return await (await connect(world.nodes["n1"])).together(("BLPOP", "list", 0))

    with cluster("n2") as world:
        subscribed, popped = (world.new_client().start(work(), "wait") for work in (subscribe, pop))
        post(world, "n2", "/cache/get", key="missing", lease_ttl=60)
        body = {"key": "missing", "lease_ttl": 60, "wait": 50}
        filled = world.new_client().start(request(world.url("n1") + "/cache/get", body), "wait")
        world.sleep(1)

        hung_disk(world)
        keep_writing(world)
        world.until(lambda: subscribed.done() and popped.done() and filled.done(), WITHIN_S, "all clients are told")

        assert filled.result()[0] == 503
        assert subscribed.exception() is None
        assert "READONLY" in str(popped.result())


@pytest.mark.parametrize("error_s", [1_800, -7_200])
def test_a_leader_with_a_wrong_clock_delivers_a_dated_message_on_time(error_s):
    with cluster("n1", "queue") as world:
        wall_ms = world.nodes["n2"].context.environment.wall_ms
        due_ms = wall_ms() + 6_000

        world.nodes["n1"].wall_beginning_us += error_s * 1_000_000
        date = datetime.fromtimestamp(due_ms / 1000, UTC).isoformat()
        post(world, "n1", "/queue/push", queue="q", payload=1, not_before=date)
        post(world, "n2", "/queue/deq", queue="q", wait=20)

        assert 0 <= wall_ms() - due_ms < 100
        assert (world.leader("queue").name, causes(world)) == ("n1", {"n1": "wrong_clock"})


@pytest.mark.parametrize("hangs_at", [10, 11])
def test_a_follower_with_a_hung_disk_delivers_every_element_that_it_pops(hangs_at):
    async def pop():
        client, count = await connect(world.nodes["n1"]), 0
        while isinstance((await client.together(("BLPOP", "list", 0)))[0], list):
            count += 1
        return count

    async def story():
        client, poppers = await connect(world.nodes["n2"]), asyncio.gather(pop(), pop(), pop())
        for number in range(500):
            await client.together(("RPUSH", "list", number))
            if number == hangs_at:
                hung_disk(world)
        return sum(await poppers) + (await client.together(("LLEN", "list")))[0]

    with cluster("n2") as world:
        assert world.run(story(), within_s=60) == 500


def test_after_a_cold_start_a_leader_with_a_wrong_clock_waits_for_the_third_clock():
    with cluster("n2", "queue") as world:
        date = datetime.fromtimestamp(world.nodes["n2"].context.environment.wall_ms() / 1000 + 600, UTC)
        post(world, "n2", "/queue/push", queue="q", payload=1, not_before=date.isoformat())
        post(world, "n2", "/queue/schedule", name="s", queue="q", payload=2, every=600)
        for node in world.nodes.values():
            node.kill()

        world.nodes["n1"].wall_beginning_us += 1_800_000_000
        for name in ("n1", "n2"):
            world.nodes[name].start()
        post(world, "n2", "/admin/transfer_leader", group="queue", to="n1")
        world.sleep(2)
        world.heal()

        assert not post(world, "n2", "/queue/deq", queue="q", wait=3).get("msg_id")
