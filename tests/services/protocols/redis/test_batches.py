"""Tests that commands of many clients run in order and share log entries (`services.protocols.redis.writes`)."""

import asyncio

import pytest

from mufakat_server.raft.errors import Overloaded
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.cache.replicated.commands import KEYS_MAX, Put
from mufakat_server.services.cache.replicated.precomputed import Precomputed
from mufakat_server.services.cache.replicated.tables import kept_replies
from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.protocols.redis.writes.messages import CommandRequest
from tests.helpers import eventually
from tests.services.protocols.redis.script_tools import COUNT
from tests.services.protocols.redis.tools import Pushed, Refused, said

LONG_KEY = "k" * 16_385


async def test_concurrent_commands_share_an_entry(redis):
    """The cost of a log entry must not limit the update rate of a key."""
    clients = [await redis.connect() for _ in range(50)]
    before = redis.cluster.log.index

    told = await asyncio.gather(*(client("EVAL", COUNT, 1, "hits") for client in clients))

    assert list(range(1, 51)) == sorted(told)
    assert redis.cluster.log.index - before <= 3


async def test_each_write_counts_in_the_write_latency_of_its_node(redis, other):
    """A transaction is one write."""

    def count(node):
        return redis.cluster.metric("raft_propose_seconds_count", node, group="cache") or 0

    await other.together(*(("SET", "k", number) for number in range(30)))
    await other.together(("MULTI",), ("INCR", "k"), ("INCR", "k"), ("EXEC",))
    await other("GET", "k")

    assert (count("node1"), count("node2")) == (0, 31)


async def test_the_leader_reuses_its_collections_and_then_forgets_them(redis, client, other, monkeypatch):
    """The batches of two nodes run on top of each other."""
    found, matches = [], Precomputed.matches
    monkeypatch.setattr(Precomputed, "matches", lambda *arguments: found.append(matches(*arguments)) or found[-1])
    leader, follower, *_ = (node.machine.inner for node in redis.cluster.log.nodes)
    third = await redis.connect("node3")

    await asyncio.gather(other("RPUSH", "a", 1), third("RPUSH", "a", 2))
    await client.together(("RENAME", "a", "b"), ("RPUSH", "b", 3), ("RPUSH", "a", 4))

    assert found == [True] * 4
    assert list(leader.snapshot()) == list(follower.snapshot())
    await eventually(lambda: not leader.store.precomputed)


async def test_a_pipeline_continues_after_errors(client):
    """A rejected command has no effect, even if it fails halfway, and does not affect the others."""
    told = await client.together(
        ("SET", "a", "x"),
        ("SET", LONG_KEY, 2),
        ("SET", "b", 3),
        ("SET", "c", 4, "EX", "x"),
        ("GET", "a"),
        ("INCR", "a"),
        ("APPEND", "a", "y"),
        ("NOSUCH",),
        ("GET", "a"),
        ("MSET", "b", 7, LONG_KEY, 1),
    )

    assert (told[::2], [type(each) for each in told[1::2]]) == (["OK", "OK", b"x", 2, b"xy"], [Refused] * 5)
    assert await client("MGET", "a", "b", "c") == [b"xy", b"3", None]


async def test_a_pipeline_of_writes_and_reads_is_one_entry(redis, other):
    before = redis.cluster.log.index

    assert await other.together(("SET", "a", 1), ("GET", "a"), ("RPUSH", "b", 1), ("INCR", "a")) == ["OK", b"1", 1, 2]
    assert redis.cluster.log.index - before == 1


async def test_only_the_command_that_exceeds_a_limit_is_rejected(redis):
    """Two of three lines may be protected. Reaching that quota must not fail other writes in the same batch."""
    clients = [await redis.connect() for _ in range(4)]
    redis.cluster.log.apply(SetLimits((("lines_max", 3),)))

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


@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL_RO", "return redis.call('get', 'a')", 0)],
        [("MULTI",), ("GET", "a"), ("LLEN", "b"), ("EXEC",)],
        [("DBSIZE",)],
    ],
)
async def test_reads_with_unknown_keys_need_no_entry(redis, other, commands):
    redis.cluster.log.apply(Put("a", b"1", "node3"))
    before = redis.cluster.log.index

    assert (await other.together(*commands))[-1] in (b"1", [b"1", 0], 1)
    assert redis.cluster.log.index == before


async def pop_behind_a_snapshot(redis, client, monkeypatch):
    """Sends `LPOP` from a client of node2. A snapshot then replaces its log entry at that node."""
    await client("RPUSH", "jobs", "a", "b")
    node, log = redis.cluster.replica("node2"), redis.cluster.log
    with monkeypatch.context() as patch:
        patch.setattr(log, "flush", lambda: None)
        client.writer.write(said("LPOP", "jobs"))
        await eventually(lambda: log.unapplied)
    with node.behind_a_snapshot():
        log.flush()


@pytest.mark.catches("replies_in_a_snapshot_are_ignored")
async def test_a_reply_survives_a_snapshot(redis, other, monkeypatch):
    """In a new term, the node sends each request again that has no reply."""
    await pop_behind_a_snapshot(redis, other, monkeypatch)
    redis.cluster.log.term += 1

    assert await other.heard() == b"a"
    assert redis.cluster.machine.store.line("jobs").value.count == 1


async def test_the_connection_closes_if_a_snapshot_lacks_its_reply(redis, other, monkeypatch):
    monkeypatch.setattr(kept_replies, "REPLIES_BYTES_MAX", 1)

    await pop_behind_a_snapshot(redis, other, monkeypatch)

    assert await other.reader.readline() == b""
    assert redis.cluster.machine.store.line("jobs").value.count == 1


async def test_replies_are_kept_only_until_their_node_has_them(redis, client, other):
    for _ in range(5):
        await other("INCR", "a")

    assert [each.index for each in redis.cluster.machine.store.replies.of("node2")[0]] == [redis.cluster.log.index]
    redis.cluster.log.advance(kept_replies.KEPT_MS_MAX + 1)
    await client("INCR", "a")
    assert redis.cluster.machine.store.replies.of("node2")[0] == ()


async def test_the_node_that_received_a_write_gets_the_line_in_state_m(redis, client, other):
    await asyncio.gather(client("SET", "a", 1), other("SET", "b", 2))
    before = redis.cluster.log.index

    assert [redis.cluster.machine.store.line(key).stored_directory.holders for key in "ab"] == [
        (("node1", "M"),),
        (("node2", "M"),),
    ]
    assert (await other("GET", "b"), redis.cluster.log.index) == (b"2", before)


@pytest.mark.parametrize(
    "writes",
    [
        [("SET", "k", 5, "PX", 700), ("INCR", "k")],
        [("PEXPIRE", "k", 300), ("SET", "k", 7, "KEEPTTL")],
        [("DEL", "k"), ("APPEND", "k", "x")],
        [("RENAME", "k", "j"), ("RENAME", "j", "k")],
        [("PERSIST", "k"), ("INCR", "k")],
    ],
    ids=lambda writes: writes[0][0],
)
async def test_a_batch_sees_what_the_unapplied_batches_will_write(redis, client, other, monkeypatch, writes):
    log, reader = redis.cluster.log, await redis.connect("node3")
    read = "EVAL", "return {redis.call('get', 'k'), redis.call('pttl', 'k'), redis.call('pexpiretime', 'k')}", 0
    await client("SET", "k", 1, "PX", 9000)
    before, tasks = log.index, []

    with monkeypatch.context() as patch:
        patch.setattr(log, "flush", lambda: None)
        for each, words in zip((client, other, reader), (*writes, read), strict=True):
            tasks.append(asyncio.create_task(each(*words)))
            await eventually(lambda: len(log.unapplied) == len(tasks))
        assert not any(task.done() for task in tasks)
    *_, predicted = await asyncio.gather(*tasks)

    assert log.index - before == 3, "no batch ran twice"
    assert predicted == await reader(*read)


async def test_a_small_write_does_not_wait_for_all_large_values(redis):
    context, log = redis.cluster.hosts["node1"], redis.cluster.log
    values = [b"x" * 1_000_000] * 12 + [b"small"]
    before = log.index

    requests = [CommandRequest([[b"SET", b"%d" % number, value]]) for number, value in enumerate(values)]
    await asyncio.gather(*(local_redis(context).runners.forwarder.submit(request).answered for request in requests))

    assert redis.cluster.machine.store.line("12").version - before <= 2


async def test_changes_to_one_key_in_one_entry_are_merged(redis, client):
    """A key that is changed twice keeps its tags, and a lock stays pinned."""
    redis.cluster.log.apply(Put("tagged", b"1", "node2", tags=("t",)))
    await client.together(("INCR", "tagged"), ("INCR", "tagged"))
    await client.together(("SET", "lock", "me", "NX", "PX", 1000), ("APPEND", "lock", "!"))

    assert redis.cluster.machine.store.line("tagged").tags == ("t",)
    assert "lock" in redis.cluster.machine.store.pinned


@pytest.mark.long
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


async def test_a_read_waits_while_the_node_has_too_many_pending_reads(redis, client):
    node = redis.cluster.replica()
    node.unreadable = Overloaded("this node has too many pending reads")
    reading = asyncio.create_task(client("DBSIZE"))
    await eventually(lambda: node.read_rounds)
    node.unreadable = None

    assert await reading == 0
