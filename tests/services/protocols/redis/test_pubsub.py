"""Tests publish/subscribe across nodes, and key events."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader, Stopping
from mufakat_server.raft.events import UNAVAILABLE_TOPIC
from mufakat_server.services.cache.replicated.commands import SetSubscriptions
from mufakat_server.services.cache.replicated.subscriptions import CHANNEL
from mufakat_server.services.protocols.redis.client_state import subscription_table
from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.protocols.redis.pubsub import deliveries
from tests.helpers import eventually
from tests.services.protocols.redis.tools import said


async def subscribed(redis, node, *words):
    client = await redis.connect(node)
    assert (await client(*words))[0] == words[0].lower().encode()
    return client


@pytest.mark.long
async def test_subscribers_of_all_nodes_get_all_messages_in_one_order(redis):
    subscribers = [await subscribed(redis, node, "SUBSCRIBE", "news") for node in redis.ports]
    publishers = [await redis.connect(node) for node in redis.ports]
    pipelines = [[("PUBLISH", "news", f"{name}{n}") for n in range(300)] for name in range(3)]

    counts = await asyncio.gather(*(each.together(*words) for each, words in zip(publishers, pipelines, strict=True)))

    first, *others = [[(await each.heard())[2] for _ in range(900)] for each in subscribers]
    assert (counts, others) == ([[3] * 300] * 3, [first] * 2)
    assert [message for message in first if message[:1] == b"1"] == [b"1%d" % n for n in range(300)]


async def test_channels_patterns_and_shard_channels_are_counted_across_nodes(redis, client):
    plain = await subscribed(redis, "node2", "SUBSCRIBE", "news")
    pattern = await subscribed(redis, "node3", "PSUBSCRIBE", "n*")
    shard = await subscribed(redis, "node3", "SSUBSCRIBE", "news")

    counts = await client.together(("SPUBLISH", "news", "s"), ("PUBLISH", "news", "p"), ("PUBLISH", "old", ""))

    assert counts == [1, 2, 0]
    assert [await each.heard() for each in (plain, pattern, shard)] == [
        [b"message", b"news", b"p"],
        [b"pmessage", b"n*", b"news", b"p"],
        [b"smessage", b"news", b"s"],
    ]
    assert await plain("UNSUBSCRIBE") == [b"unsubscribe", b"news", 0]
    assert await client.together(("PUBSUB", "NUMSUB", "news"), ("PUBSUB", "NUMPAT")) == [[b"news", 0], 1]


async def test_patterns_are_counted_after_a_snapshot(redis, client):
    assert await client("PUBLISH", "news", "a") == 0

    with redis.cluster.replica("node1").behind_a_snapshot():
        await subscribed(redis, "node2", "PSUBSCRIBE", "n*")

    assert await client("PUBLISH", "news", "a") == 1


async def test_subscribers_of_a_dead_node_are_not_counted(redis, client):
    await subscribed(redis, "node2", "SUBSCRIBE", "news")

    redis.cluster.replica("node2").close(Stopping("dead"))

    assert await client("PUBLISH", "news", "a") == 0


async def test_a_node_removes_the_subscriptions_of_its_earlier_process(redis, client):
    redis.cluster.log.apply(SetSubscriptions("node2", ((CHANNEL, b"news", 5),)))

    await local_redis(redis.cluster.hosts["node2"]).subscription_table.flush()

    assert await client("PUBSUB", "CHANNELS") == []


async def test_a_message_does_not_overtake_the_confirmation(redis, client):
    subscriber, log = await redis.connect("node2"), redis.cluster.log
    log.way = asyncio.Event()
    applied = asyncio.Event()
    redis.cluster.replica("node2").before_append = applied.set
    subscriber.writer.write(said("SUBSCRIBE", "news"))
    await applied.wait()
    delayed, log.way = log.way, None

    assert await client("PUBLISH", "news", "a") == 1
    await client("PING")
    delayed.set()

    assert [(await subscriber.heard())[0] for _ in range(2)] == [b"subscribe", b"message"]


async def send_to_slow_node(redis, subscriber, *commands):
    """Sends commands to node2, whose reads do not complete. Returns when the node has started a read for them."""
    replica = redis.cluster.replica("node2")
    replica.behind, rounds = replica.behind or asyncio.Event(), replica.read_rounds
    subscriber.writer.write(b"".join(said(*command) for command in commands))
    await eventually(lambda: replica.read_rounds > rounds)


async def test_unconfirmed_commands_take_effect_in_order_of_arrival(redis, client, other):
    for commands in ([("SUBSCRIBE", "a")], [("PING",), ("SUBSCRIBE", "b")], [("UNSUBSCRIBE", "a"), ("QUIT",)]):
        await send_to_slow_node(redis, other, *commands)
        await client.together(("PUBLISH", "a", len(commands)), ("PUBLISH", "b", len(commands)))

    redis.cluster.replica("node2").behind.set()

    assert [await other.heard() for _ in range(8)] == [
        [b"subscribe", b"a", 1],
        [b"pong", b""],
        [b"message", b"a", b"1"],
        [b"subscribe", b"b", 2],
        [b"message", b"a", b"2"],
        [b"message", b"b", b"2"],
        [b"unsubscribe", b"a", 1],
        "OK",
    ]


async def test_reset_cancels_an_unconfirmed_subscription(redis, client, other):
    await send_to_slow_node(redis, other, ("PSUBSCRIBE", "a*"), ("RESET",))
    await client("PUBLISH", "a", 1)

    redis.cluster.replica("node2").behind.set()

    assert [await other.heard(), await other.heard()] == [[b"psubscribe", b"a*", 1], "RESET"]
    assert (await other("PUBLISH", "a", 2), await other("PING")) == (0, "PONG")


async def test_unconfirmed_subscriber_is_disconnected_if_a_snapshot_hides_its_messages(redis, client, other):
    await send_to_slow_node(redis, other, ("SUBSCRIBE", "a"))
    with redis.cluster.replica("node2").behind_a_snapshot():
        await client("PUBLISH", "a", 1)

    redis.cluster.replica("node2").behind.set()

    assert await other.reader.read() == b""


@pytest.mark.long
async def test_long_pipeline_of_subscriptions_is_confirmed_after_the_client_stops_sending(client):
    names = [b"%0200d" % number for number in range(3000)]

    client.writer.write(b"".join(said("SUBSCRIBE", name) for name in names))
    client.writer.write_eof()

    assert [(await client.heard())[1] for _ in names] == names
    assert await client.reader.read() == b""


@pytest.mark.parametrize("fault", ["snapshot", "no leader"])
async def test_a_node_that_misses_messages_disconnects_subscribers_but_not_sentinel_clients(redis, fault):
    subscriber = await subscribed(redis, "node2", "SUBSCRIBE", "news")
    sentinel = await subscribed(redis, "node2", "SUBSCRIBE", "+switch-master")
    replica = redis.cluster.replica("node2")

    if fault == "snapshot":
        with replica.behind_a_snapshot():
            pass
    else:
        replica.tell(UNAVAILABLE_TOPIC, NoLeader("no leader"))

    assert await subscriber.reader.read() == b""
    assert await sentinel("PING") == [b"pong", b""]


async def test_a_node_without_a_leader_accepts_only_sentinel_subscriptions(redis):
    redis.cluster.replica("node2").unreadable = NoLeader("no leader")
    refused = await redis.connect("node2")

    refused.writer.write(said("SUBSCRIBE", "news"))

    assert await refused.reader.read() == b""
    await subscribed(redis, "node2", "SUBSCRIBE", "+switch-master")
    await subscribed(redis, "node2", "PSUBSCRIBE", "*")


@pytest.mark.parametrize("limit", ["SUBSCRIBER_BYTES_MAX", "SUBSCRIBERS_BYTES_MAX"])
async def test_a_subscriber_that_does_not_read_is_disconnected_and_others_are_not(redis, client, monkeypatch, limit):
    monkeypatch.setattr(deliveries, limit, 3 << 20)
    slow, fast = [await subscribed(redis, "node2", "SUBSCRIBE", "news") for _ in range(2)]
    slow.writer.transport.pause_reading()

    for _ in range(100):
        count = await client("PUBLISH", "news", b"x" * 500_000)
        assert len((await fast.heard())[2]) == 500_000
        if count == 1:
            break

    assert count == 1


async def test_subscriptions_have_a_memory_limit_and_free_their_memory(redis, client, monkeypatch):
    monkeypatch.setattr(subscription_table, "WAITING_BYTES_MAX", 2 * subscription_table.NAME_OVERHEAD_BYTES + 2)

    assert (await client("SUBSCRIBE", "a", "b", "c")).startswith("OOM")
    for _ in range(3):
        assert await client.together(("SUBSCRIBE", "a"), ("RESET",)) == [[b"subscribe", b"a", 1], "RESET"]


async def test_expired_and_deleted_keys_are_announced_but_renamed_keys_are_not(redis, client):
    events = await subscribed(redis, "node2", "PSUBSCRIBE", "__keyevent@*__:*")
    by_key = await subscribed(redis, "node3", "SUBSCRIBE", b"__keyspace@3__:\xff")
    everything = await subscribed(redis, "node3", "PSUBSCRIBE", "*")
    await client.together(("SELECT", 3), ("SET", "a", 1))
    await client.together(("SET", "a", 2), ("RENAME", "a", "b"), ("DEL", "a"))
    await client.together(("DEL", "b"), ("HSET", b"\xff", 1, 1), ("PEXPIRE", b"\xff", 50))

    redis.cluster.log.advance(100)

    assert [(await events.heard())[2:] for _ in range(2)] == [
        [b"__keyevent@3__:del", b"b"],
        [b"__keyevent@3__:expired", b"\xff"],
    ]
    assert (await by_key.heard())[2] == b"expired"
    assert await everything("PING") == [b"pong", b""]


async def test_a_message_waits_for_an_unconfirmed_subscription_of_its_node(redis, other):
    publisher = await redis.connect("node2")
    await send_to_slow_node(redis, other, ("SUBSCRIBE", "a"))

    publisher.writer.write(said("PING") + said("PUBLISH", "a", 1))
    await publisher.heard()
    redis.cluster.replica("node2").behind.set()

    assert [await publisher.heard(), (await other.heard())[0], (await other.heard())[2]] == [1, b"subscribe", b"1"]


@pytest.mark.long
async def test_each_of_1500_namespaces_may_have_a_pattern(client, other):
    """The Redis adapter of socket.io subscribes like this."""
    await other.together(*[("PSUBSCRIBE", f"socket.io#/tenant-{number}#*") for number in range(1_500)])

    assert await client.together(("PUBSUB", "NUMPAT"), ("PUBLISH", "socket.io#/tenant-7#", "a")) == [1_500, 1]
    assert (await other.heard())[1] == b"socket.io#/tenant-7#*"


@pytest.mark.nightly
async def test_each_client_may_have_20000_patterns_until_it_disconnects(redis, client):
    subscribers = {form: await redis.connect("node2") for form in ("a:%d:*", "b:%d:*", "*:%d:x")}
    for form, subscriber in subscribers.items():
        subscriber.writer.write(said("PSUBSCRIBE", *[form % number for number in range(20_000)]))
        assert [(await subscriber.heard())[2] for _ in range(20_000)] == [*range(1, 20_001)]
        assert "20000 (raise MUFAKAT_CACHE_PATTERNS_MAX)" in await subscriber("PSUBSCRIBE", "more")

    assert await client("PUBLISH", "a:7:x", "") == 2
    assert (await subscribers["*:%d:x"].heard())[1] == b"*:7:x"
    for subscriber in subscribers.values():
        await subscriber.close()
    await eventually(lambda: not redis.cluster.machine.store.subscriptions.tables)


@pytest.mark.long
async def test_channels_and_patterns_may_be_as_long_as_keys(redis, client):
    name = b"c" * 16_384
    plain = await subscribed(redis, "node2", "SUBSCRIBE", name)
    pattern = await subscribed(redis, "node2", "PSUBSCRIBE", name[1:] + b"*")

    assert await client("PUBLISH", name, "a") == 2
    assert [(await each.heard())[-2:] for each in (plain, pattern)] == [[name, b"a"]] * 2
    assert "MUFAKAT_CACHE_KEY_BYTES_MAX" in await client("SUBSCRIBE", name + b"c")


@pytest.mark.long
async def test_a_large_message_counts_once_for_all_subscribers(redis, client, monkeypatch):
    monkeypatch.setattr(deliveries, "SUBSCRIBER_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(deliveries, "SUBSCRIBERS_BYTES_MAX", 7 << 20)
    slow, *readers = [await subscribed(redis, "node2", "SUBSCRIBE", "news") for _ in range(5)]
    slow.writer.transport.pause_reading()
    payload = bytes(2 << 20)

    for _ in range(12):
        _, count = await client.together(("PUBLISH", "news", payload), ("PUBLISH", "news", "small"))
        assert [(await each.heard())[2] for each in readers for _ in range(2)] == [payload, b"small"] * 4

    assert count == 4


@pytest.mark.nightly
@pytest.mark.parametrize(("count", "size"), [(3, 32 << 20), (100_000, 100)])
async def test_subscribers_get_all_messages_of_a_script(redis, other, count, size):
    subscribers = [await subscribed(redis, "node2", "PSUBSCRIBE", "n*") for _ in range(3)]
    payloads = [b"%06d" % number + bytes(size - 6) for number in range(count)]
    script = "for n = 0, ARGV[1] - 1 do redis.call('publish', 'news', string.format('%06d', n) .. ARGV[2]) end"
    # All nodes share one thread, and need several seconds of CPU time. A busy host multiplies that.
    other.timeout_seconds = 120

    assert await other("EVAL", script, 0, count, bytes(size - 6)) is None

    for subscriber in subscribers:
        assert [(await subscriber.heard())[3] for _ in payloads] == payloads


@pytest.mark.nightly
async def test_a_message_may_have_32_mib(redis, other):
    subscriber, payload = await subscribed(redis, "node3", "SUBSCRIBE", "news"), bytes(32 << 20)

    assert await other("PUBLISH", "news", payload) == 1
    assert (await subscriber.heard())[2] == payload
    assert "MUFAKAT_CACHE_VALUE_BYTES_MAX" in await other("PUBLISH", "news", payload + b"x")
