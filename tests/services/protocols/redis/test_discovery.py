"""Tests the Sentinel of a node that knows no other node. See `tests/simulation/node_tests/test_sentinel.py` for
failovers."""

from mufakat_server.raft.errors import Stopping
from tests.services.protocols.redis.tools import Pushed, Refused


async def test_a_node_returns_the_address_that_the_client_connected_to(redis, client):
    address = [b"127.0.0.1", b"%d" % redis.ports["node1"]]

    assert address == await client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "anything")
    assert address == await client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mufakat-agreed")
    assert [b"master", redis.cluster.log.index, []] == await client("ROLE")
    assert [] == await client("SENTINEL", "replicas", "mufakat")
    assert [] == await client("SENTINEL", "sentinels", "mufakat")


async def test_no_master_is_returned_if_no_node_is_available(redis, client):
    redis.cluster.replica("node1").close(Stopping("this node is stopping"))

    assert await client("SENTINEL", "get-master-addr-by-name", "mufakat") is None
    assert b"s_down" in (await client("HELLO", "3"), await client("SENTINEL", "master", "mufakat"))[1][b"flags"]
    assert (await client("SENTINEL", "ckquorum", "mufakat")).startswith("NOQUORUM")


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


async def test_a_client_gets_the_replica_role_through_its_connection_name(client):
    await client("CLIENT", "SETNAME", "shop-mufakat-replica")

    assert b"slave" == (await client("ROLE"))[0]
    assert b"role:slave" in await client("INFO", "replication")
    assert "OK" == await client("SET", "a", 1)
