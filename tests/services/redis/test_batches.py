"""Tests that commands of many clients run in order and share log entries (`services.redis.batches`)."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader, NoQuorum
from mufakat_server.services.cache.replicated.commands import KEYS_MAX, Commit, Put
from mufakat_server.services.redis.batches import Batches
from mufakat_server.services.replicated.limits import SetLimits
from tests.helpers import eventually
from tests.services.redis.tools import Pushed, Refused, redis_cluster, said

COUNT = "local v = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], v) return v"


async def test_concurrent_commands_share_an_entry(redis):
    """The cost of a log entry must not limit the update rate of a key."""
    clients = [await redis.connect() for _ in range(50)]
    before = redis.cluster.log.index

    told = await asyncio.gather(*(client("EVAL", COUNT, 1, "hits") for client in clients))

    assert list(range(1, 51)) == sorted(told)
    assert redis.cluster.log.index - before <= 3


async def test_a_pipeline_of_any_commands_is_one_entry(redis, client):
    """A rejected command has no effect, even if it fails halfway, and does not affect the others."""
    before = redis.cluster.log.index

    told = await client.together(
        ("SET", "a", "x"), ("SET", "k" * 257, 2), ("SET", "b", 3), ("SET", "c", 4, "EX", "x"), ("GET", "a"),
        ("INCR", "a"), ("APPEND", "a", "y"), ("NOSUCH",), ("GET", "a"), ("MSET", "b", 7, "k" * 257, 1),
    )  # fmt: skip

    assert (told[::2], [type(each) for each in told[1::2]]) == (["OK", "OK", b"x", 2, b"xy"], [Refused] * 5)
    assert redis.cluster.log.index - before == 1
    assert await client("MGET", "a", "b", "c") == [b"xy", b"3", None]


async def test_a_commit_with_a_lost_result_is_applied_and_published_once(redis, client, other):
    """When the leader dies, the node resends the commit. The client sees no error and no duplicate effect."""
    await other("SUBSCRIBE", "news")
    node = redis.cluster.replica("node1")
    node.troubles = [node.lose, node.lose]

    assert await client.together(("INCR", "a"), ("PUBLISH", "news", 1)) == [1, 1]
    assert await client.together(("GET", "a"), ("PUBLISH", "news", 2)) == [b"1", 1]
    assert [(await other.heard())[2] for _ in range(2)] == [b"1", b"2"]


async def test_a_partitioned_node_closes_the_connection_without_more_retries(redis, client):
    """Each retry takes seconds. The node retries during an election, but not when it has no quorum."""
    node = redis.cluster.replica("node1")
    node.troubles = [node.lose, NoLeader("none"), NoQuorum("cut off")]

    with pytest.raises(EOFError):
        await client("INCR", "a")

    assert node.troubles == []


async def test_a_commit_that_was_certainly_not_applied_returns_loading(redis, client):
    redis.cluster.replica("node1").troubles = [NoLeader("none")]

    assert (await client("INCR", "a")).startswith("LOADING")
    assert await client("INCR", "a") == 1


async def test_only_the_command_that_exceeds_a_limit_is_rejected(redis):
    """Locks may fill half of the cache. Reaching that quota must not fail other writes in the same batch."""
    clients = [await redis.connect() for _ in range(4)]
    redis.cluster.log.apply(SetLimits((("lines_max", 2),)))

    told = await asyncio.gather(
        clients[0]("SET", "lock", "me", "NX", "EX", 10),
        clients[1]("SET", "a", 1),
        clients[2]("SET", "other lock", "me", "NX", "EX", 10),
        clients[3]("SET", "a", 2),
    )

    assert [told[0], told[1], told[3]] == ["OK", "OK", "OK"]
    assert told[2].startswith("OOM")


async def test_del_handles_more_keys_than_fit_into_one_entry(redis, client):
    keys = [f"k{number}" for number in range(KEYS_MAX + 5)]
    for first in range(0, len(keys), 500):
        await client("MSET", *(word for key in keys[first : first + 500] for word in (key, 1)))

    assert await client("DEL", *keys, "absent") == len(keys)
    assert await client("DBSIZE") == 0


async def test_a_read_only_script_needs_no_entry_if_the_line_is_cached_locally(redis, client):
    redis.cluster.log.apply(Put("a", b"1", "node2"))
    read = "return redis.call('get', KEYS[1])"
    for _ in ("loads the script", "reads the line"):
        assert await client("EVAL", read, 1, "a") == b"1"
    before = redis.cluster.log.index

    assert await client("EVAL", read, 1, "a") == b"1"
    assert redis.cluster.log.index == before


async def test_a_node_that_lost_a_conflict_on_a_key_commits_next(redis, client):
    """Otherwise a node with a slow link to the leader could lose every conflict."""
    changes = (("a", b"5", None, (), False),)
    redis.cluster.log.apply(Commit((("a", 7),), changes, "node2", "node2's commits", 1))

    waiting = asyncio.create_task(client("INCR", "a"))
    batches = redis.cluster.hosts["node1"].parts[Batches]
    await eventually(lambda: len(batches._idle) < len(batches._senders))
    redis.cluster.log.apply(Commit((("a", 0),), changes, "node2", "node2's commits", 2))

    assert await waiting == 6


async def test_a_node_that_skips_its_turn_blocks_others_only_briefly(redis, client):
    redis.cluster.log.apply(Commit((("a", 7),), (), "node2", "node2's commits", 1))

    assert await client("INCR", "a") == 1


async def test_scripts_work_while_a_member_runs_an_earlier_release():
    """During a rolling upgrade, each node stores scripts locally until all members support replicated scripts."""
    async with redis_cluster(version=Commit.FIELDS_SINCE["scripts"] - 1) as redis:
        client, other = await redis.connect("node1"), await redis.connect("node2")
        digest = await client("SCRIPT", "LOAD", COUNT)

        assert await client("EVALSHA", digest, 1, "hits") == 1
        assert (await other("EVALSHA", digest, 1, "hits")).startswith("NOSCRIPT")
        assert await other("EVAL", COUNT, 1, "hits") == 2


async def test_small_commits_do_not_wait_for_large_values(redis):
    way = redis.cluster.log.way = asyncio.Event()
    clients = [await redis.connect() for _ in range(5)]
    value = "x" * 100_000
    large = [asyncio.create_task(client("SET", f"large{key}", value)) for key, client in enumerate(clients[:4])]
    await eventually(lambda: redis.cluster.machine.statistics().lines == 4)

    small = asyncio.create_task(clients[4]("SET", "small", 1))
    await eventually(lambda: redis.cluster.machine.statistics().lines == 5)
    way.set()

    assert ["OK"] * 5 == await asyncio.gather(*large, small)


async def test_changes_to_one_key_in_one_entry_are_merged(redis, client):
    """A key that is changed twice keeps its tags, and a lock stays pinned."""
    redis.cluster.log.apply(Put("tagged", b"1", "node2", tags=("t",)))
    await client.together(("INCR", "tagged"), ("INCR", "tagged"))
    await client.together(("SET", "lock", "me", "NX", "PX", 1000), ("APPEND", "lock", "!"))

    assert redis.cluster.machine.line("tagged").tags == ("t",)
    assert "lock" in redis.cluster.machine._pinned.by_key


async def test_a_client_gets_its_replies_before_all_its_commands_have_run(client, neighbour):
    """Otherwise a client that does not read its replies could fill the node's memory."""
    await client("SET", "large", "x" * 900_000)

    client.writer.write(said("INCR", "a") + said("GETEX", "large") * 100)
    assert await neighbour("INCR", "b") == 1
    told = [await client.heard() for _ in range(101)]

    assert [len(each) for each in told[1:]] == [900_000] * 100


async def test_a_noloop_client_is_notified_of_a_concurrent_change_by_another_client(client, neighbour):
    """The client's own change must not hide another client's change to the same key."""
    await client("HELLO", 3)
    await client("CLIENT", "TRACKING", "ON", "NOLOOP")
    await neighbour("SET", "a", "old")
    assert await client("GET", "a") == b"old"

    told, _ = await asyncio.gather(client("EXPIRE", "a", 100), neighbour("SET", "a", "new"))
    while not isinstance(told, Pushed):
        told = await client.heard()

    assert told == [b"invalidate", [b"a"]]
