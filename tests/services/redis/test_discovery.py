"""Tests that every node acts as a Redis Sentinel and directs clients to an available node."""

import pytest

from mufakat_server.raft.errors import Stopping
from mufakat_server.services.node.leaderless import LEADERLESS_SECONDS
from mufakat_server.services.redis.sentinel import Sentinel
from tests.services.redis.tools import Pushed, Refused

SITE = {"node1": ("a.example", 6380), "node2": ("b.example", 6381), "node3": ("c.example", 6382)}


@pytest.fixture
def site(redis):
    """Connects the nodes, gives them their client addresses, and returns the `Sentinel` of each node."""
    sentinels = {}
    for node, here in redis.cluster.hosts.items():
        redis.cluster.replica(node).connected = SITE.keys() - {node}
        sentinels[node] = here.parts[Sentinel]
        sentinels[node]._site = SITE
        sentinels[node].look()
    return sentinels


def lose(redis, gone):
    """Disconnects the node `gone` from all other nodes."""
    for node in SITE.keys() - {gone}:
        redis.cluster.replica(node).connected.discard(gone)


async def named(client, name="mufakat"):
    found = await client("SENTINEL", "get-master-addr-by-name", name)
    return None if found is None else found[0].decode().partition(".")[0]


async def test_a_node_returns_the_address_that_the_client_connected_to(redis, client):
    address = [b"127.0.0.1", b"%d" % redis.ports["node1"]]

    assert address == await client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "anything")
    assert [b"master", redis.cluster.log.index, []] == await client("ROLE")
    assert [] == await client("SENTINEL", "replicas", "mufakat")
    assert [] == await client("SENTINEL", "sentinels", "mufakat")


async def test_a_node_returns_itself_unless_the_master_name_is_a_node_id(redis, site):
    clients = [await redis.connect(node) for node in SITE]

    assert ["a", "b", "c"] == [await named(each) for each in clients]
    assert ["b", "b", "b"] == [await named(each, "node2") for each in clients]
    lose(redis, "node2")
    assert ["c", "a"] == [await named(clients[0], "node2"), await named(clients[0])]


async def test_a_stopping_node_returns_the_next_node_and_tells_its_subscribers(redis, site, client):
    subscriber = await redis.connect()
    await subscriber("SUBSCRIBE", "+switch-master")

    redis.cluster.replica("node1").close(Stopping("this node is stopping"))

    assert [b"message", b"+switch-master", b"mufakat a.example 6380 b.example 6381"] == await subscriber.heard()
    assert "b" == await named(client)
    assert [b"slave", b"b.example", 6381, b"connected", redis.cluster.log.index] == await client("ROLE")
    assert b"role:slave" in await client("INFO", "replication")


async def test_a_leaderless_node_returns_another_node_only_after_a_grace_period(redis, site, client):
    replica = redis.cluster.replica("node1")
    replica.is_ready = False
    during = await named(client)

    redis.cluster.log.time_ms += int(LEADERLESS_SECONDS * 1000)

    assert ("a", "b") == (during, await named(client))


async def test_no_master_is_returned_if_no_node_is_available(redis, client):
    redis.cluster.replica("node1").close(Stopping("this node is stopping"))

    assert await named(client) is None
    assert b"s_down" in (await client("HELLO", "3"), await client("SENTINEL", "master", "mufakat"))[1][b"flags"]
    assert (await client("SENTINEL", "ckquorum", "mufakat")).startswith("NOQUORUM")


async def test_sentinel_listings_have_the_fields_that_clients_use(redis, site, client):
    lose(redis, "node3")
    await client("HELLO", "3")

    masters = await client("SENTINEL", "MASTERS")
    replicas = await client("SENTINEL", "REPLICAS", "mufakat")
    sentinels = await client("SENTINEL", "SENTINELS", "mufakat")

    assert [b"mufakat", b"mymaster", b"node1", b"node2", b"node3"] == [row[b"name"] for row in masters]
    assert (b"a.example", b"6380", b"master", b"2") == tuple(
        masters[0][name] for name in (b"ip", b"port", b"flags", b"num-other-sentinels")
    )
    assert [(b"b.example", b"slave"), (b"c.example", b"s_down,slave,disconnected")] == [
        (row[b"ip"], row[b"flags"]) for row in replicas
    ]
    assert [b"sentinel", b"s_down,sentinel,disconnected"] == [row[b"flags"] for row in sentinels]


async def test_subscribers_receive_sdown_events_for_other_nodes(redis, site, client):
    await client("PSUBSCRIBE", "[-+]sdown")

    lose(redis, "node2")
    site["node1"].look()
    gone = [await client.heard() for _ in site["node1"].names]
    redis.cluster.replica("node1").connected.add("node2")
    site["node1"].look()
    back = await client.heard()

    about = b"slave b.example:6381 b.example 6381 @ mufakat a.example 6380"
    assert [b"pmessage", b"[-+]sdown", b"+sdown", about] == gone[0]
    assert [b"pmessage", b"[-+]sdown", b"-sdown", about] == back


async def test_a_resp2_subscriber_cannot_run_data_commands(client):
    assert [b"subscribe", b"+switch-master", 1] == await client("SUBSCRIBE", "+switch-master")
    assert [b"pong", b""] == await client("PING")
    assert (await client("GET", "a")).startswith("ERR Can't execute 'get'")

    assert [b"unsubscribe", b"+switch-master", 0] == await client("UNSUBSCRIBE")
    assert [b"unsubscribe", None, 0] == await client("UNSUBSCRIBE")
    assert await client("GET", "a") is None


async def test_a_resp3_subscriber_can_run_normal_commands(client):
    await client("HELLO", "3")

    told = await client("SUBSCRIBE", "+switch-master", "+sdown")
    following = await client.heard()

    assert (Pushed, [b"subscribe", b"+switch-master", 1]) == (type(told), told)
    assert [b"subscribe", b"+sdown", 2] == following
    assert "PONG" == await client("PING")


async def test_a_client_cannot_announce_a_failover(client):
    assert isinstance(await client("PUBLISH", "+switch-master", "mufakat 10.0.0.1 1 10.0.0.2 2"), Refused)
