"""Tests which master the Sentinels name, and what they announce, while simulated nodes fail and return."""

import asyncio
from contextlib import suppress

import pytest

from mufakat_server.raft.core.timeouts import WINDOW_MS
from mufakat_server.services.protocols.redis.failover.sentinel import AGREED_NAME, NO_REPLICAS_NAME
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import Refused, said
from tests.simulation.fixtures.http_requests import ask as post
from tests.simulation.fixtures.redis_world import NODES, SETTINGS, connect
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long


@pytest.fixture
def world():
    """A cluster in which n1 has been available for the longest time, and n3 for the shortest."""
    with mufakat_world(seed=5, groups=("cache",), settings=SETTINGS) as world:
        recover(world)
        for node in NODES[1:]:
            world.nodes[node].kill()
            recover(world)
        yield world
        assert world.failures == []


def recover(world):
    world.heal()
    world.until_all_serve()
    world.sleep(1)


def ask(world, node, *words):
    async def send():
        client = await connect(world.nodes[node])
        return (await client.together(("HELLO", 3), words))[1]

    return world.run(send())


def masters(world, name, nodes=NODES):
    replies = [ask(world, node, "SENTINEL", "get-master-addr-by-name", name) for node in nodes]
    return ["declined" if isinstance(reply, Refused) else reply and reply[0].decode() for reply in replies]


def listen(world, node, name):
    """Returns a list that collects the announcements of this node for a master name, without their ports."""
    heard = []

    async def collect(client):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                *_, channel, text = await client._read()
                words = text.decode().replace(f" {REDIS_PORT}", "").split()
                if words[-2 if "@" in words else 0] == name:
                    heard.append(f"{channel.decode()} {' '.join(words)}")

    async def subscribe():
        client = await connect(world.nodes[node])
        client.writer.write(said("PSUBSCRIBE", "+switch-master", "[-+]sdown"))
        await client.heard(), await client.heard()
        return [asyncio.create_task(collect(client))]

    world.run(subscribe())
    return heard


def test_each_kind_of_name_selects_its_master(world):
    assert masters(world, "mufakat") == masters(world, "any other") == ["n2", "n1", "n1"]
    assert masters(world, AGREED_NAME) == ["declined", "n1", "n1"]
    assert masters(world, "n3") == ["n3", "n3", "n3"]


def test_the_master_of_the_agreed_name_is_no_sentinel_in_any_listing(world):
    names = [[row[b"name"].decode() for row in ask(world, node, "SENTINEL", "MASTERS")] for node in NODES[:2]]

    rest = [NO_REPLICAS_NAME, *NODES]
    assert names == [["mufakat", "mymaster", *rest], ["mufakat", "mymaster", AGREED_NAME, *rest]]
    assert isinstance(ask(world, "n1", "SENTINEL", "MASTER", AGREED_NAME), Refused)
    assert [row[b"ip"] for row in ask(world, "n2", "SENTINEL", "SENTINELS", AGREED_NAME)] == [b"n3"]


@pytest.mark.parametrize(("fault", "seconds"), [("kill", 0.1), ("stop", 0.5), ("freeze", 1.3), ("power_off", 1.3)])
def test_other_sentinels_announce_a_failed_master_and_do_not_return_to_it(world, fault, seconds):
    heard = listen(world, "n3", AGREED_NAME)

    getattr(world.nodes["n1"], fault)()
    world.sleep(seconds)

    about = f"slave n1:{REDIS_PORT} n1 @ {AGREED_NAME} n2"
    assert heard == [f"+switch-master {AGREED_NAME} n1 n2", f"+sdown {about}"]
    assert masters(world, AGREED_NAME, ["n2", "n3"]) == ["n2", "n2"]
    assert masters(world, "mufakat", ["n2", "n3"]) == ["n3", "n2"]
    assert masters(world, "n1", ["n2", "n3"]) == ["n2", "n2"]

    world.sleep(2)
    recover(world)

    assert heard[2:] == [f"-sdown {about}"]
    assert masters(world, AGREED_NAME) == ["n2", "declined", "n2"]
    assert masters(world, "mufakat") == ["n2", "n3", "n2"]


@pytest.mark.parametrize("name", ["mufakat", AGREED_NAME])
def test_the_failure_of_another_node_switches_no_client(world, name):
    heard = listen(world, "n2", name)

    world.nodes["n3"].kill()
    world.sleep(2)
    replicas = ask(world, "n2", "SENTINEL", "REPLICAS", name)

    assert heard == [f"+sdown slave n3:{REDIS_PORT} n3 @ {name} n1"]
    assert {row[b"ip"]: row[b"flags"] for row in replicas} == {b"n2": b"slave", b"n3": b"s_down,slave,disconnected"}


def test_a_restarted_sentinel_names_the_same_master_in_its_first_reply(world):
    world.nodes["n2"].kill()
    world.nodes["n2"].start()
    world.until(lambda: (context := world.nodes["n2"].context) and context.redis_port.is_open, 5, "the port is open")

    assert masters(world, AGREED_NAME, ["n2"]) == ["n1"]


def test_a_sentinel_that_was_frozen_or_cut_off_does_not_take_clients_from_a_healthy_master(world):
    heard = listen(world, "n3", AGREED_NAME)

    for seconds in (1.1, 1.23, 5):
        world.nodes["n3"].freeze()
        world.sleep(seconds)
        recover(world)
    world.sleep(WINDOW_MS / 1000)
    world.isolate("n3")
    world.sleep(2.5)
    during = masters(world, AGREED_NAME, ["n3"])
    world.sleep(3)

    assert [text for text in heard if text.startswith("+switch-master")] == []
    assert (during, masters(world, AGREED_NAME, ["n3"])) == (["n1"], [None])
    assert ask(world, "n3", "ROLE")[0] == b"slave"
    recover(world)
    assert (switches(heard), masters(world, AGREED_NAME)) == ([], ["declined", "n1", "n1"])


def switches(heard):
    return [text.split()[2:] for text in heard if text.startswith("+switch-master")]


@pytest.mark.parametrize("seconds", [0.9, 0.97, 1.04, 1.11, 1.18])
@pytest.mark.nightly_except("0.97", "1.11")
def test_a_master_that_changes_after_a_short_stall_is_announced(world, seconds):
    heard = listen(world, "n3", AGREED_NAME)

    world.nodes["n1"].freeze()
    world.sleep(seconds)
    recover(world)

    kept, switched = (["declined", "n1", "n1"], []), (["n2", "declined", "n2"], [["n1", "n2"]])
    assert (masters(world, AGREED_NAME), switches(heard)) in [kept, switched]


def pause(world, nodes, seconds):
    for node in nodes:
        world.nodes[node].freeze()
    world.sleep(seconds)
    for node in nodes:
        world.nodes[node].thaw()
        world.sleep(0.03)
    world.sleep(0.5)


def lead(world, node):
    world.leader("cache").context.nodes["cache"].leadership.maybe_start(node)
    world.until(lambda: world.leader("cache") is world.nodes[node], 5, f"{node} leads")
    world.sleep(1)


@pytest.mark.parametrize("leader", ["n1", "n2"])
def test_a_master_that_is_often_paused_is_kept_until_it_freezes(world, leader, monkeypatch):
    """The verdict is off, because it would move the clients even though no timeout has expired."""
    monkeypatch.setattr("mufakat_server.raft.health.verdict.PAUSES_MARGIN_MS", 1_000)
    lead(world, leader)
    heard = [listen(world, node, AGREED_NAME) for node in NODES]

    for seconds in (0.5, 0.5, 0.5, 1.4, 1.4, 1.4, 3.2):
        pause(world, ["n1"], seconds)
    assert heard == [[], [], []]

    world.nodes["n1"].freeze()
    world.sleep(5.5)
    assert switches(heard[2]) == [["n1", "n2"]]


@pytest.mark.parametrize("seconds", [1.5, 60])
@pytest.mark.parametrize("order", [NODES, NODES[::-1]])
def test_a_pause_of_the_whole_host_switches_no_client(world, order, seconds):
    heard = [listen(world, node, AGREED_NAME) for node in NODES]

    pause(world, order, seconds)
    world.sleep(2)

    assert (heard, masters(world, AGREED_NAME)) == ([[], [], []], ["declined", "n1", "n1"])


def test_a_master_whose_streams_break_or_are_backed_up_is_kept(world):
    heard, queries = listen(world, "n3", AGREED_NAME), world.nodes["n1"].context.nodes["cache"].peers

    queries.send_beacon = lambda *_: True
    for link in queries._transport._links.values():
        world.nodes["n1"].process.call_soon(link._stream.close)
    world.sleep(3)

    assert heard == []


def test_a_sentinel_keeps_a_master_that_only_it_cannot_reach(world):
    heard = listen(world, "n3", AGREED_NAME)

    world.cut("n1", "n3")
    world.sleep(2)
    recover(world)

    assert switches(heard) == []


def test_a_master_that_failed_without_a_majority_is_announced_when_the_majority_is_back(world):
    heard = listen(world, "n3", AGREED_NAME)
    world.nodes["n2"].kill()
    world.nodes["n1"].freeze()
    world.sleep(8)

    world.nodes["n2"].start()
    world.sleep(10)

    assert switches(heard)[0][0] == "n1"
    assert masters(world, AGREED_NAME, ["n3"]) == switches(heard)[-1][1:]


def change_members(world, node, change):
    assert world.run(post(f"{world.url(node)}/admin/members", change), within_s=60)["ok"]
    world.sleep(2)


def test_sentinels_follow_added_and_removed_members(world):
    """Only n4 has a Redis address in its settings. n5 only helps to form the majority."""
    for name in ("n4", "n5"):
        node = world.add_node()
        node.variables["MUFAKAT_REDIS_SITE"] = f"{SETTINGS['MUFAKAT_REDIS_SITE']},n4=n4:{REDIS_PORT}"
        node.start()
        change_members(world, "n1", {"add": {"id": name, "address": world.address(name)}})

    world.nodes["n1"].kill(), world.nodes["n2"].freeze()
    world.sleep(2)
    assert masters(world, "mufakat", ["n3", "n4", "n5"]) == ["n4", "n3", "n3"]
    assert masters(world, AGREED_NAME, ["n3", "n4", "n5"]) == ["n3", "n3", "n3"]

    for name in ("n1", "n2"):
        change_members(world, "n3", {"remove": {"id": name}})
    assert masters(world, AGREED_NAME, ["n3", "n4", "n5"]) == ["declined", "n3", "n3"]
    world.nodes["n3"].freeze()
    world.sleep(2)
    assert masters(world, "mufakat", ["n4", "n5"]) == ["n4", "n4"]


def test_a_node_without_a_redis_port_is_never_named(world):
    world.nodes["n2"].kill()
    world.nodes["n2"].variables["MUFAKAT_REDIS_PORT"] = "0"
    recover(world)

    assert masters(world, "n2", ["n1", "n3"]) == ["n3", "n3"]


@pytest.mark.parametrize("sentinel", ["n1", "n3"])
def test_a_stopping_node_answers_its_open_write_before_any_announcement(world, sentinel):
    """The write is slow, because it waits for the read lease of a frozen node."""
    heard, node = listen(world, sentinel, "n1"), world.nodes["n1"]

    async def write_and_stop():
        client, reader = await connect(node), await connect(world.nodes["n2"])
        await client("SET", "count", 1), await reader("GET", "count")
        world.nodes["n2"].freeze()
        client.writer.write(said("INCR", "count"))
        await asyncio.sleep(0.05)
        node.stop()
        return await client.heard(), [text for text in heard if text.startswith("+switch-master n1 n1")]

    assert world.run(write_and_stop()) == (2, [])
    world.sleep(2)
    assert any(text.startswith("+switch-master n1 n1 ") for text in heard)


def test_one_master_name_has_the_usual_masters_but_no_replicas(world):
    assert masters(world, "mufakat") == masters(world, NO_REPLICAS_NAME)
    assert 2 == len(ask(world, "n1", "SENTINEL", "replicas", "mufakat"))
    assert [] == ask(world, "n1", "SENTINEL", "replicas", NO_REPLICAS_NAME)
