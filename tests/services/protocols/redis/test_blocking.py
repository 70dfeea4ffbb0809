"""Tests the blocking commands: their order, and what happens when clients or nodes fail."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader
from mufakat_server.raft.events import UNAVAILABLE_TOPIC
from mufakat_server.services.protocols.redis.client_state import waiters
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.tools import block, count_blocked, said


@pytest.fixture
async def popper(redis):
    """A client of node2 that waits for an element of `jobs`."""
    return await block(redis, "node2", "BLPOP", "jobs", 0)


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(waiters, "PATIENCE_SECONDS", 60)


@pytest.mark.parametrize(
    ("wait", "add", "reply"),
    [
        (("BLPOP", "other", "k", 0), ("RPUSH", "k", "a"), [b"k", b"a"]),
        (("BLMOVE", "k", "to", "LEFT", "LEFT", 0), ("RPUSH", "k", "a"), b"a"),
        (("BLMPOP", 0, 1, "k", "RIGHT", "COUNT", 5), ("RPUSH", "k", "a", "b"), [b"k", [b"b", b"a"]]),
        (("BZPOPMIN", "k", 0), ("ZADD", "k", 1, "a"), [b"k", b"a", b"1"]),
        (("BZMPOP", 0, 1, "k", "MAX"), ("ZADD", "k", 1, "a"), [b"k", [[b"a", b"1"]]]),
        (("XREAD", "BLOCK", 0, "STREAMS", "k", "$"), ("XADD", "k", 1, "a", 1), [[b"k", [[b"1-0", [b"a", b"1"]]]]]),
        (("XREAD", "BLOCK", 0, "STREAMS", "k", "k", 0, 9), ("XADD", "k", 1, 1, 1), [[b"k", [[b"1-0", [b"1"] * 2]]]]),
        (("BRPOP", "k", 0), ("EVAL", "redis.call('lpush', 't', 1) redis.call('rename', 't', 'k')", 0), [b"k", b"1"]),
    ],
)  # fmt: skip
async def test_a_write_at_another_node_serves_a_blocked_client(redis, client, wait, add, reply):
    blocked = await block(redis, "node2", *wait)

    await client(*add)

    assert await blocked.heard() == reply


@pytest.mark.parametrize("at_once", [True, False])
async def test_clients_of_all_nodes_are_served_in_order_of_arrival(redis, client, patient, at_once):
    nodes = ["node3", "node1", "node1", "node2", "node3", "node2"]
    blocked = [await block(redis, node, "BLPOP", "jobs", 0) for node in nodes]

    for numbers in [range(6)] if at_once else [[number] for number in range(6)]:
        await client("RPUSH", "jobs", *numbers)

    assert [int((await each.heard())[1]) for each in blocked] == [*range(6)]


async def test_a_new_client_does_not_overtake_a_blocked_one(redis, client, patient, popper):
    redis.cluster.log.advance(1)
    client.writer.write(said("RPUSH", "jobs", "first") + said("BLPOP", "jobs", 0))

    assert await popper.heard() == [b"jobs", b"first"]


async def test_a_frozen_node_delays_other_clients_only_briefly(redis, client):
    await block(redis, "node3", "BLPOP", "jobs", 0)
    later = await block(redis, "node2", "BLPOP", "jobs", 0)
    frozen = redis.cluster.replica("node3")
    subscribers, frozen.subscribers = frozen.subscribers, []

    await client("RPUSH", "jobs", "a")

    assert await later.heard() == [b"jobs", b"a"]
    frozen.subscribers = subscribers


async def test_each_group_gets_an_entry_once_and_each_reader_gets_it(redis, client, patient):
    await client.together(("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"), ("XGROUP", "CREATE", "s", "h", "$"))
    first, second, other = [
        await block(redis, node, "XREADGROUP", "GROUP", group, node, "BLOCK", 0, "STREAMS", "s", ">")
        for node, group in (("node2", "g"), ("node1", "g"), ("node3", "h"))
    ]
    readers = [await block(redis, "node2", "XREAD", "BLOCK", 0, "STREAMS", "s", "$") for _ in range(2)]

    await client("XADD", "s", "1-0", "a", 1)

    assert [(await each.heard())[0][1][0][0] for each in (first, other, *readers)] == [b"1-0"] * 4
    await client("XGROUP", "DESTROY", "s", "g")
    assert (await second.heard()).startswith("NOGROUP")


@pytest.mark.parametrize(
    ("words", "write", "expected"),
    [
        ("BLPOP k 0", "RPUSH k a", [b"k", b"a"]),
        ("BZPOPMIN k 0", "ZADD k 1 a", [b"k", b"a", b"1"]),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 1 a 1", [[b"k", [[b"1-0", [b"a", b"1"]]]]]),
        ("XREAD BLOCK 0 STREAMS k +", "XADD k 1 a 1", [[b"k", [[b"1-0", [b"a", b"1"]]]]]),
    ],
)
async def test_another_type_fails_only_a_client_that_is_not_blocked_yet(redis, client, other, words, write, expected):
    blocked = await block(redis, "node2", *words.split())

    await client("SET", "k", "text")
    assert (await other(*words.split())).startswith("WRONGTYPE")
    await client.together(("DEL", "k"), write.split())

    assert expected == await blocked.heard()


@pytest.mark.long
async def test_a_wait_times_out_without_an_error_if_its_key_has_become_a_string(redis, client):
    blocked = await block(redis, "node2", "BLPOP", "k", 0.5)

    await client("SET", "k", "text")

    assert await blocked.heard() is None


async def test_another_type_ends_the_wait_of_a_consumer_and_of_a_move_to_it(redis, client):
    await client("XGROUP", "CREATE", "k", "g", "$", "MKSTREAM")
    consumer = await block(redis, "node2", "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "k", ">")
    mover = await block(redis, "node2", "BRPOPLPUSH", "jobs", "k", 0)
    assert (await client("XINFO", "CONSUMERS", "k", "g"))[0][:2] == [b"name", b"c"]

    await client.together(("SET", "k", "text"), ("RPUSH", "jobs", "a"))

    assert [(await each.heard()).split()[0] for each in (consumer, mover)] == ["WRONGTYPE"] * 2


async def test_a_blocked_client_costs_no_log_entries_while_other_groups_work(redis, client):
    await client.together(("XADD", "s", "1-0", "a", 1), ("XGROUP", "CREATE", "s", "idle", "$"))
    await block(redis, "node2", "XREADGROUP", "GROUP", "idle", "c", "BLOCK", 0, "STREAMS", "s", ">")
    before = redis.cluster.log.index

    for group in range(5):
        await client("XGROUP", "CREATE", "s", group, 0)

    assert redis.cluster.log.index - before == 5


@pytest.mark.parametrize("pipelined", [b"", said("PING")])
async def test_a_client_that_has_left_takes_no_element(redis, client, pipelined, popper):
    popper.writer.write(pipelined)
    await client("PING")
    await popper.close()
    await eventually(lambda: not count_blocked(redis), within_s=10)

    assert await client.together(("RPUSH", "jobs", "a"), ("LLEN", "jobs")) == [1, 1]
    await local_redis(redis.cluster.hosts["node2"]).subscription_table.flush()
    assert redis.cluster.machine.store.subscriptions.tables == {}


async def test_an_element_in_a_snapshot_serves_a_blocked_client(redis, client, popper):
    with redis.cluster.replica("node2").behind_a_snapshot():
        await client("RPUSH", "jobs", "a")

    assert await popper.heard() == [b"jobs", b"a"]


async def test_a_node_without_a_leader_unblocks_its_clients_with_an_error(redis, popper):
    redis.cluster.replica("node2").tell(UNAVAILABLE_TOPIC, NoLeader("no leader"))

    assert (await popper.heard()).startswith("LOADING")


async def test_a_node_without_a_leader_does_not_report_a_timeout(redis):
    """The key may have an element that this node has not received."""
    replica = redis.cluster.replica("node2")
    replica.behind = asyncio.Event()
    blocked = await block(redis, "node2", "BLPOP", "jobs", 0.05)
    await eventually(lambda: replica.read_rounds, within_s=10)

    replica.tell(UNAVAILABLE_TOPIC, NoLeader("no leader"))
    replica.behind.set()

    assert (await blocked.heard()).startswith("LOADING")


async def test_a_stopping_node_disconnects_its_blocked_clients(redis, popper):
    await redis.listeners["node2"].close()

    assert await popper.reader.read() == b""
