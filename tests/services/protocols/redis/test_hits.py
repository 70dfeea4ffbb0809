"""Tests the reads of one locally cached key, which get their reply without a task."""

import asyncio

import pytest

from mufakat_server.services.protocols.redis.connection import local_hits
from mufakat_server.services.protocols.redis.resp.parser import CommandParser
from mufakat_server.services.protocols.redis.session import Session
from tests.services.protocols.redis.tools import said

READS = [
    ("HSET k a 1 b 2", "HGET k b", b"2"),
    ("HSET k a 1 b 2", "HGET k c", None),
    ("HSET k a 1 b 2", "HMGET k c a", [None, b"1"]),
    ("HSET k a 1 b 2", "HGETALL k", [b"a", b"1", b"b", b"2"]),
    ("RPUSH k a b c", "LRANGE k 1 9", [b"b", b"c"]),
    ("SADD k a", "SISMEMBER k a", 1),
    ("ZADD k 1.5 a", "ZSCORE k a", b"1.5"),
    ("XADD k 1-1 a b", "XRANGE k - +", [[b"1-1", [b"a", b"b"]]]),
    ("SET k v EXAT 5000000000", "EXPIRETIME k", 5_000_000_000),
    ("SET k v EX 1000", "TTL k", pytest.approx(1000, abs=30)),
    ("SET k v", "EXISTS k", 1),
    ("SET k v", "TYPE k", "string"),
]


@pytest.fixture
def in_tasks(monkeypatch):
    """Collects the names of the commands that run in a task."""
    names, answer = [], Session.answer
    monkeypatch.setattr(Session, "answer", lambda session, words: names.append(words[0]) or answer(session, words))
    return names


@pytest.mark.parametrize(("write", "read", "reply"), READS)
async def test_a_read_of_a_cached_key_needs_no_task(client, in_tasks, write, read, reply):
    await client(*write.split())
    assert await client(*read.split()) == reply
    assert await client.together(read.split(), read.split()) == [reply, reply]
    assert not in_tasks


async def test_a_read_sees_the_write_of_another_node(client, other):
    for value in (b"1", b"2", b"3"):
        await other("HSET", "k", "f", value)
        assert [await client("HGET", "k", "f") for _ in range(2)] == [value, value]


async def test_errors_long_reads_and_reads_of_other_keys_run_in_a_task(client, in_tasks):
    await client("RPUSH", "long", *range(5_000))
    await client.together(("RPUSH", "k", "a", "b"), ("MSET", "w_a", 2, "w_b", 1))
    in_tasks.clear()
    assert (await client("HGET", "k", "f")).startswith("WRONGTYPE")
    assert await client("LPOS", "long", 4_999) == 4_999
    assert await client("SORT_RO", "k", "BY", "w_*") == [b"b", b"a"]
    assert await client("EXISTS", "k", "long", "missing") == 2
    assert in_tasks == [b"HGET", b"LPOS", b"SORT_RO", b"EXISTS"]


async def test_a_read_uses_the_database_protocol_and_transaction_of_its_client(client):
    await client("HSET", "k", "f", "zero")
    assert await client("HGETALL", "k") == [b"f", b"zero"]
    await client.together(("SELECT", 1), ("HSET", "k", "f", "one"), ("HELLO", 3))
    assert await client("HGETALL", "k") == {b"f": b"one"}
    await client("MULTI")
    assert await client("HGET", "k", "f") == "QUEUED"


async def test_the_metrics_count_each_hit_once(redis, client):
    await client("HSET", "k", "f", "v")
    metrics = redis.cluster.hosts["node1"].metrics
    await client("HGET", "k", "f")
    await client.together(*[("HGET", "k", "f")] * 300)
    assert metrics.served.cache_reads == metrics.cache_hit_total.labels().value == 301


async def test_the_number_of_known_reads_is_limited(client, monkeypatch):
    monkeypatch.setattr(local_hits, "KNOWN_READS_MAX", 3)
    await client("RPUSH", "limited", *range(10))
    assert [int(await client("LINDEX", "limited", index)) for index in range(10)] == [*range(10)]
    assert 0 < len(local_hits.known_reads) <= 3


def test_only_exactly_one_command_is_parsed_as_a_single_command():
    whole, parse = said("HSET", "k", "", "v"), CommandParser(lambda: (1024, 0)).parse_single
    assert parse(whole) == [b"HSET", b"k", b"", b"v"]
    others = [whole[:end] for end in range(len(whole))] + [whole + whole[:end] for end in range(1, len(whole) + 1)]
    assert not any(map(parse, [*others, said("GET", "a\r\nb"), b"PING\r\n", b"\r\n", b"*0\r\n"]))


@pytest.mark.long
async def test_a_pipeline_of_costly_hits_lets_other_tasks_run(redis, client):
    await client("RPUSH", "k", *range(300))
    served, most = redis.cluster.hosts["node1"].metrics.served, 0
    replies = asyncio.create_task(client.together(*[("LRANGE", "k", 0, 199)] * 200))
    while not replies.done():
        before = served.cache_reads
        await asyncio.sleep(0)
        most = max(most, served.cache_reads - before)
    assert replies.result() == [[b"%d" % number for number in range(200)]] * 200
    assert 0 < most < 25
