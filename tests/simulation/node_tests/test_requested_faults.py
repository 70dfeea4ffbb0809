"""Tests `/admin/partition`, `/admin/heal` and `/admin/transfer_leader` on simulated nodes."""

import asyncio
from functools import partial
from unittest.mock import patch

import aiohttp
import pytest

from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS
from tests.simulation.harness.faults import Faults
from tests.simulation.harness.forked import forked
from tests.simulation.harness.run import run_seed
from tests.simulation.harness.shrink import kind_of

pytestmark = pytest.mark.long


@pytest.fixture
def world():
    settings = FEW_HEARTBEATS | {"MUFAKAT_ALLOW_PARTITIONS": "true"}
    with mufakat_world(seed=3, groups=("lock",), settings=settings) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


async def request(world, name, path, body=None):
    async with aiohttp.ClientSession() as session:
        response = await session.request("GET" if body is None else "POST", world.url(name) + path, json=body)
        return await response.text() if path == "/metrics" else {"code": response.status, **await response.json()}


def ask(world, name, path, body=None):
    return world.run(request(world, name, path, body))


def acquire(world, name, key):
    return ask(world, name, "/lock/acquire", {"key": key, "client_id": "c"})


def roles(world):
    """Returns the leader and then the followers."""
    leader = world.leader("lock").name
    return leader, *(name for name in world.nodes if name != leader)


def connected(world, name):
    return set(world.nodes[name].context.nodes["lock"].connected_peers())


def wait_reconnected(world):
    world.until(lambda: all(len(connected(world, name)) == 2 for name in world.nodes), 2, "all nodes are connected")
    world.until_all_serve(5)


def test_the_write_of_an_isolated_leader_stays_uncommitted_and_is_replaced(world):
    leader, other, _ = roles(world)
    ask(world, leader, "/admin/partition", {"at_next_write": True})
    world.sleep(20)
    assert ask(world, leader, "/status")["partition"] == {"active": False, "seconds_left": 40.0, "delay_ms": 0}
    assert roles(world)[0] == leader

    assert acquire(world, leader, "A")["reason"] == "outcome_unknown"
    assert acquire(world, other, "B")["ok"]
    lost = ask(world, leader, "/log")["entries"][-1]
    assert (lost["description"], lost["committed"]) == ("lock.acquire A", False)

    assert ask(world, leader, "/admin/heal", {})["healed"]
    wait_reconnected(world)

    assert not ask(world, leader, "/lock/status?key=A")["held"]
    log = ask(world, leader, "/log")
    assert log["overwritten"] == [lost]
    assert log["entries"] == ask(world, other, "/log")["entries"]
    assert not ask(world, leader, "/admin/heal", {})["healed"]


def test_an_armed_follower_loses_the_write_that_it_forwards(world):
    leader, follower, other = roles(world)
    ask(world, follower, "/admin/partition", {"at_next_write": True})
    assert acquire(world, other, "A")["ok"] and ask(world, follower, "/lock/status?key=A")["held"]

    assert acquire(world, follower, "B")["reason"] == "outcome_unknown"
    assert not ask(world, leader, "/lock/status?key=B")["held"]


def test_peers_learn_of_a_partition_only_by_timeouts(world):
    leader, *others = roles(world)
    ask(world, leader, "/admin/partition", {})

    world.sleep(0.5)
    assert [ask(world, name, "/health")["leader"] for name in world.nodes] == [leader] * 3
    assert connected(world, leader) == set(others)
    world.sleep(2)
    assert roles(world)[0] in others
    assert [connected(world, name) for name in (leader, *others)] == [set(), {others[1]}, {others[0]}]
    assert acquire(world, leader, "A")["reason"] == "no_quorum"
    assert "\nmufakat_partitioned 1.0\n" in ask(world, leader, "/metrics")


@pytest.mark.parametrize("seconds", [0.001, 0.3, 5])
def test_a_partition_ends_by_itself(world, seconds):
    name = roles(world)[0]
    ask(world, name, "/admin/partition", {})
    ask(world, name, "/admin/partition", {"seconds": seconds})

    world.sleep(seconds + 0.1)
    wait_reconnected(world)

    assert ask(world, name, "/status")["partition"] is None
    assert "\nmufakat_partitioned 0.0\n" in ask(world, name, "/metrics")
    assert acquire(world, name, "A")["ok"]


def test_healing_needs_no_majority_and_a_long_partition_leaves_nothing_behind(world):
    for name in world.nodes:
        ask(world, name, "/admin/partition", {"seconds": 3600})
    world.sleep(5)
    tasks = len(asyncio.all_tasks(world.loop))
    world.sleep(100)
    assert world.leader("lock") is None
    assert len(asyncio.all_tasks(world.loop)) < 2 * tasks

    assert all(ask(world, name, "/admin/heal", {})["healed"] for name in world.nodes)
    wait_reconnected(world)
    assert acquire(world, "n1", "A")["ok"]


def test_a_restart_ends_a_partition(world):
    node = world.leader("lock")
    ask(world, node.name, "/admin/partition", {})
    node.stop()
    world.until(lambda: not node.is_running, 3, "the node has stopped")
    node.start()
    world.until_all_serve(5)

    assert ask(world, node.name, "/status")["partition"] is None


@pytest.mark.parametrize("body", [{"seconds": 0}, {"seconds": 3601}, {"seconds": "soon"}, {"node": "n2"}])
def test_an_invalid_partition_is_rejected(world, body):
    assert ask(world, "n1", "/admin/partition", body)["code"] == 400
    assert ask(world, "n1", "/status")["partition"] is None


@pytest.mark.parametrize("body", [{"delay_ms": -1}, {"delay_ms": 2001}, {"delay_ms": 1, "at_next_write": True}])
def test_an_invalid_delay_is_rejected(world, body):
    assert ask(world, "n1", "/admin/partition", body)["code"] == 400
    assert ask(world, "n1", "/status")["partition"] is None


def test_a_delay_is_added_once_to_a_round_trip_and_ends_by_itself(world):
    def write_seconds(key):
        began = world.loop.time()
        assert acquire(world, leader, key)["ok"]
        return world.loop.time() - began

    leader = roles(world)[0]
    ask(world, leader, "/admin/partition", {"delay_ms": 150, "seconds": 1})

    assert ask(world, leader, "/status")["partition"] == {"active": False, "seconds_left": 1.0, "delay_ms": 150}
    assert 0.15 <= write_seconds("A") < 0.2
    world.sleep(1.1)
    assert write_seconds("B") < 0.05
    assert ask(world, leader, "/status")["partition"] is None


def test_a_delay_and_a_partition_replace_each_other(world):
    name = roles(world)[1]
    ask(world, name, "/admin/partition", {"delay_ms": 150})

    ask(world, name, "/admin/partition", {})
    assert ask(world, name, "/status")["partition"] == {"active": True, "seconds_left": 60.0, "delay_ms": 0}
    world.until(lambda: not connected(world, name), 3, "the node is cut off")
    ask(world, name, "/admin/partition", {"delay_ms": 150})
    wait_reconnected(world)

    assert acquire(world, name, "A")["ok"]
    assert ask(world, name, "/admin/heal", {})["healed"]


def test_the_group_survives_the_longest_delay_of_its_leader(world):
    leader, other, _ = roles(world)
    ask(world, leader, "/admin/partition", {"delay_ms": 2000})
    world.sleep(30)
    assert acquire(world, other, "A")["ok"]

    ask(world, leader, "/admin/heal", {})
    # The frames that are already held keep their delay.
    world.sleep(2)
    wait_reconnected(world)

    assert ask(world, leader, "/lock/status?key=A")["held"]


def test_only_the_named_node_heals(world):
    ask(world, "n1", "/admin/partition", {"node": "n1"})

    assert ask(world, "n2", "/admin/heal", {"node": "n1"})["code"] == 400
    assert ask(world, "n1", "/admin/heal", {"node": "n1"})["healed"]


def test_a_node_without_the_setting_rejects_a_partition():
    with mufakat_world(groups=("lock",)) as world:
        world.until_all_serve()

        answer = ask(world, "n1", "/admin/partition", {})

        assert (answer["code"], "MUFAKAT_ALLOW_PARTITIONS" in answer["detail"]) == (403, True)
        assert ask(world, "n1", "/admin/partition", {"delay_ms": 150})["code"] == 403
        status = ask(world, "n1", "/status")
        assert (status["partition"], status["partitions_allowed"]) == (None, False)
        assert acquire(world, "n1", "A")["ok"]


def test_any_node_moves_the_leadership_to_any_node_and_no_write_fails(world):
    async def write(name):
        while not is_done:
            answers.append(await request(world, name, "/lock/acquire", {"key": f"k{len(answers)}", "client_id": "c"}))

    async def transfer_under_load():
        nonlocal is_done
        writers = asyncio.gather(*map(write, world.nodes))
        for asked in world.nodes:
            for to in world.nodes:
                before = roles(world)[0]
                answer = await request(world, asked, "/admin/transfer_leader", {"to": to})
                assert (answer["previous"], answer["leader"], roles(world)[0]) == (before, to, to)
        is_done = True
        await writers

    answers, is_done = [], False
    world.run(transfer_under_load())

    assert {each["code"] for each in answers} == {200}


@pytest.mark.parametrize("event", ["transfer", "stop"])
def test_pipelined_writes_of_a_follower_keep_their_order_when_the_leader_hands_over(world, event):
    async def write():
        url = f"{world.url(follower)}/stream"
        async with aiohttp.ClientSession() as session, session.ws_connect(url) as stream:
            await stream.receive()
            for number in range(200):
                body = {"key": "k", "client_id": f"c{number}", "mode": "S"}
                await stream.send_json([[number + 1, "lock.acquire", body]])
                if number == 50 and event == "stop":
                    world.nodes[leader].stop()
                elif number == 50:
                    others.append(asyncio.ensure_future(request(world, leader, "/admin/transfer_leader", {})))
                await asyncio.sleep(0.0002)
            answers = []
            while len(answers) < 200:
                answers += await stream.receive_json()
        await asyncio.gather(*others)
        return sorted(answers)

    (leader, _, follower), others = roles(world), []
    answers = world.run(write())

    assert {status for _, status, _ in answers} == {200}
    tokens = [body["token"] for *_, body in answers]
    assert (tokens, roles(world)[0] != leader) == (sorted(set(tokens)), True)


def test_a_leader_that_stops_during_a_failing_transfer_still_hands_over(world):
    async def ask_and_stop():
        asking = asyncio.ensure_future(request(world, other, "/admin/transfer_leader", {"to": silent}))
        await asyncio.sleep(0.1)
        world.nodes[leader].stop()
        await asking

    leader, silent, other = roles(world)
    world.nodes[silent].freeze()
    world.run(ask_and_stop())

    assert ask(world, other, "/health")["leader"] == other


def test_a_transfer_prefers_the_follower_that_has_replied_last(world):
    leader, silent, other = roles(world)
    world.nodes[silent].freeze()
    world.sleep(0.2)

    assert ask(world, leader, "/admin/transfer_leader", {})["leader"] == other


@pytest.mark.parametrize("fault", ["freeze", "kill", "partition"])
def test_a_transfer_avoids_a_follower_that_does_not_respond(world, fault):
    leader, silent, other = roles(world)
    ask(world, silent, "/admin/partition", {}) if fault == "partition" else getattr(world.nodes[silent], fault)()
    world.sleep(1)

    refused = ask(world, other, "/admin/transfer_leader", {"to": silent})

    assert (refused["code"], refused["reason"]) == (409, "transfer_failed")
    assert f"{silent} does not respond to the leader {leader}" in refused["detail"]
    assert ask(world, other, "/admin/transfer_leader", {})["leader"] == other


def test_a_failed_transfer_leaves_the_leader_in_place(world):
    leader, silent, other = roles(world)
    world.nodes[silent].freeze()

    answer = ask(world, other, "/admin/transfer_leader", {"to": silent})

    assert f"{silent} did not take over in time, and {leader} is the leader" in answer["detail"]
    assert acquire(world, other, "A")["ok"]


def test_an_impossible_transfer_names_the_cause(world):
    leader, *others = roles(world)
    assert "choose one of n1, n2, n3" in ask(world, others[0], "/admin/transfer_leader", {"to": "n9"})["detail"]
    assert ask(world, leader, "/admin/transfer_leader", {"to": ""})["code"] == 400

    ask(world, leader, "/admin/partition", {})
    assert ask(world, others[0], "/admin/transfer_leader", {})["reason"] == "outcome_unknown"
    assert ask(world, leader, "/admin/transfer_leader", {})["reason"] == "no_quorum"


def run_with_requested_partitions(seed, group):
    """Runs a seed of the simulation in which the nodes isolate themselves, instead of the network."""
    cut_by_network, heal_world, started = Faults._cut_node, World.heal, []
    start_node, nemeses = Node.start, {}

    def start(node):
        """A requested partition ends with its process."""
        if (nemesis := nemeses.pop(node.name, None)) and nemesis.silent == node.name:
            nemesis.silent = ""
        start_node(node)

    def heal(process, partition):
        process.call_soon(partition.heal)

    def cut(faults, node=None):
        node = node or faults._any()
        partition = node.context and node.is_running and node.context.host_state.partition
        if not partition or node.is_frozen:
            return cut_by_network(faults, node)
        process = node.process
        process.call_soon(partition.start, 3600)
        started.append((process, partition))
        nemeses[node.name] = faults
        return lambda: heal(process, partition)

    def heal_all(world):
        for each in started:
            heal(*each)
        heal_world(world)

    with (
        patch.object(Faults, "_cut_node", cut),
        patch.object(World, "heal", heal_all),
        patch.object(Node, "start", start),
    ):
        return kind_of(run_seed(seed, group=group)), len(started)


@pytest.mark.nightly
@pytest.mark.parametrize("group", ["lock", "queue", "cache"])
def test_requested_partitions_violate_no_guarantee(group):
    results = {seed: forked(partial(run_with_requested_partitions, seed, group)) for seed in range(1, 13)}

    assert {seed: failure for seed, (failure, _) in results.items() if failure} == {}
    assert sum(count for _, count in results.values()) > 0
