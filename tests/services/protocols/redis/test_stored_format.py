"""Tests that the current code reads log entries and a snapshot of log version 8 with every kind of Redis value."""

import lzma
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct, msgpack

from mufakat_server.raft.errors import NoQuorum
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from tests.services.protocols.redis.tools import redis_cluster

PATH = Path(__file__).with_name("stored_format.msgpack.xz")
VERSION = 8
#: The node whose clients have subscribed and blocked.
WAITING_NODE = "node3"


class Recording(Struct):
    entries: list[bytes]
    snapshot: list[bytes]
    #: Commands that read the values, each with its reply.
    replies: list[tuple[str, Any]]


RECORDED = msgpack.decode(lzma.decompress(PATH.read_bytes()), type=Recording)


@pytest.fixture
async def redis():
    async with redis_cluster(VERSION) as redis:
        # Otherwise the node would remove its recorded subscriptions, because their clients are gone.
        redis.cluster.replica(WAITING_NODE).subscribers.clear()
        yield redis


def with_active_times(reply):
    """Adds the field that `XINFO STREAM FULL` has gained. A recorded consumer has one time for both fields."""
    if not isinstance(reply, list):
        return reply
    if reply[2:3] == [b"seen-time"]:
        return [*reply[:4], b"active-time", *reply[3:]]
    return [*map(with_active_times, reply)]


async def check_replies(redis):
    # The recorded scan raised its `COUNT` to 128.
    expected = [(text.replace("COUNT 3", "COUNT 128"), with_active_times(reply)) for text, reply in RECORDED.replies]
    redis.cluster.log.apply(RaiseVersion(KNOWN))
    client = await redis.connect("node2")
    assert [(command, await client(*command.encode("latin-1").split())) for command, _ in expected] == expected


async def test_recorded_entries_give_the_recorded_snapshot_and_replies(redis, other):
    """A restore of these values, and of one that exceeds a snapshot row, gives the same rows and sizes."""
    for entry in RECORDED.entries:
        redis.cluster.log.commit(entry)

    original, restored = redis.cluster.replica("node1"), redis.cluster.replica("node2")
    assert list(original.machine.snapshot()) == RECORDED.snapshot
    await check_replies(redis)

    await other("RPUSH", "list", "x" * 100_000)
    with restored.behind_a_snapshot():
        pass
    assert list(restored.machine.snapshot()) == list(original.machine.snapshot())
    assert restored.machine.inner.store.statistics() == original.machine.inner.store.statistics()


async def test_recorded_snapshot_has_every_kind_and_gives_the_recorded_replies(redis):
    log = redis.cluster.log
    log.index += len(RECORDED.entries)
    for node in log.nodes:
        with node.behind_a_snapshot():
            node.machine = log.service.replicated()
            node.machine.restore(RECORDED.snapshot)

    keys = "small", "hash", "set", "list", "bitmap", "zset", "stream"
    assert [redis.cluster.machine.store.line(key).value.kind for key in keys] == ["small hash", *keys[1:]]
    await check_replies(redis)


async def test_recorded_entries_publish_their_messages(redis, client):
    """The entries must keep their indexes, so the table of subscriptions must not learn about this client."""
    redis.cluster.replica().troubles += [NoQuorum("no entry")] * 2
    await client.together(("SUBSCRIBE", "news"), ("SSUBSCRIBE", "shard"))
    for entry in RECORDED.entries:
        redis.cluster.log.commit(entry)

    assert await client.heard() == [b"message", b"news", b"\xff"]
    assert await client.heard() == [b"smessage", b"shard", b"part"]
