"""Tests that blocking commands cost the same with many keys or clients, and that the savings change no result."""

import asyncio
from unittest.mock import Mock

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.cache.replicated.commands import (
    KEEP_VALUE,
    ConditionalWrite,
    Delete,
    Invalidate,
    Put,
    SetEviction,
    SetSubscriptions,
    decode,
)
from mufakat_server.services.cache.replicated.layouts import LIST
from mufakat_server.services.cache.replicated.subscriptions import BLOCKED, NAME_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.uploads import in_pieces
from mufakat_server.services.protocols.redis.client_state import waiters
from mufakat_server.services.protocols.redis.commands import stream_reads
from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.protocols.redis.writes import unapplied
from mufakat_server.services.protocols.redis.writes.writer import Writer
from tests.helpers import eventually
from tests.services.protocols.redis.tools import block, count_blocked, said
from tests.services.protocols.redis.wall_clock import Clock

#: Command -> its words for some keys and a timeout in milliseconds, and the command that adds a job to a key.
COMMANDS = {
    "BRPOP": (lambda keys, ms: (*keys, ms / 1000), "RPUSH {} job"),
    "BLMPOP": (lambda keys, ms: (ms / 1000, len(keys), *keys, "LEFT"), "RPUSH {} job"),
    "BZPOPMIN": (lambda keys, ms: (*keys, ms / 1000), "ZADD {} 1 job"),
    "BZMPOP": (lambda keys, ms: (ms / 1000, len(keys), *keys, "MIN"), "ZADD {} 1 job"),
    "XREAD": (lambda keys, ms: ("BLOCK", ms, "STREAMS", *keys, *"$" * len(keys)), "XADD {} * job 1"),
    "XREADGROUP": (
        lambda keys, ms: ("GROUP", "g", "c", "BLOCK", ms, "STREAMS", *keys, *">" * len(keys)),
        "XADD {} * job 1",
    ),
}


@pytest.fixture
def entries(redis, monkeypatch):
    """The commands that the log gets."""
    Clock(*redis.cluster.hosts.values())
    found, commit = [], redis.cluster.log.commit
    monkeypatch.setattr(redis.cluster.log, "commit", lambda command: (found.append(command), commit(command))[1])
    return found


@pytest.fixture
def append_before_next_batch(redis, monkeypatch):
    """Returns a function that takes commands. The next batch runs while they are in the log, but not applied."""
    waiting, run = [], Writer._run_batch

    def run_batch(*arguments):
        while waiting:
            redis.cluster.log.unapplied.append(encode_command(waiting.pop(0)))
        run(*arguments)

    monkeypatch.setattr(Writer, "_run_batch", run_batch)
    return lambda *commands: waiting.extend(commands)


async def flush(redis):
    for host in redis.cluster.hosts.values():
        await local_redis(host).subscription_table.flush()


async def new_keys(client, command, count):
    keys = [f"{count:03}:{number:03}" for number in range(count)]
    if command == "XREADGROUP":
        await client.together(*[("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in keys])
    return keys


def checked_keys(entries):
    write = next(each for each in map(decode, reversed(entries)) if isinstance(each, ConditionalWrite))
    return [key for key, _ in write.versions]


@pytest.mark.parametrize("command", COMMANDS)
async def test_a_job_writes_as_much_log_with_ten_times_the_keys(redis, client, entries, command):
    words, add = COMMANDS[command]

    async def bytes_of_a_job(count):
        keys = await new_keys(client, command, count)
        worker = await block(redis, "node2", command, *words(keys, 0))
        blocked = count_blocked(redis)
        entries.clear()
        await client(*add.format(keys[-1]).split())
        assert await worker.heard()
        redis.cluster.log.advance(1)
        worker.writer.write(said(command, *words(keys, 0)))
        await eventually(lambda: count_blocked(redis) == blocked, within_s=10)
        await flush(redis)
        return sum(map(len, entries))

    few, many = await bytes_of_a_job(3), await bytes_of_a_job(30)

    assert many <= 1.1 * few


@pytest.mark.parametrize("command", COMMANDS)
async def test_a_client_that_times_out_and_blocks_again_writes_nothing(redis, other, entries, command):
    words = command, *COMMANDS[command][0](await new_keys(other, command, 3), 1)
    await other(*words)
    await flush(redis)
    entries.clear()

    redis.cluster.log.advance(1)
    assert await other(*words) is None
    await flush(redis)

    assert entries == []


@pytest.mark.parametrize("returns", [False, True])
async def test_outdated_rows_change_no_order_and_need_no_patience(redis, client, monkeypatch, returns):
    monkeypatch.setattr(waiters, "PATIENCE_SECONDS", 60)
    for node in ("node1", "node2", "node3"):
        redis.cluster.log.advance(1)
        assert await (await redis.connect(node))("BLPOP", "other", "jobs", 0.001) is None
    nodes = ["node3", "node2", "node1"] if returns else ["node3"]
    blocked = [await block(redis, node, "BLPOP", "other", "jobs", 0) for node in nodes]

    for each, key in zip(blocked, (b"jobs", b"other", b"jobs"), strict=False):
        await client("RPUSH", key, "a")
        assert await each.heard() == [key, b"a"]


async def test_the_row_of_a_silent_node_delays_only_one_job(redis, client, monkeypatch):
    """The node keeps its row, because it does not learn that the key has an element."""
    await (await redis.connect("node2"))("BLPOP", "jobs", 0.001)
    await flush(redis)
    monkeypatch.setattr(local_redis(redis.cluster.hosts["node2"]).waiters, "_examine", lambda names: None)
    monkeypatch.setattr(waiters, "SILENT_SECONDS", 60)

    for patience_s in (0.01, 60):
        monkeypatch.setattr(waiters, "PATIENCE_SECONDS", patience_s)
        redis.cluster.log.advance(1)
        worker = await block(redis, "node3", "BLPOP", "jobs", 0)
        await client("RPUSH", "jobs", "a")

        assert await worker.heard() == [b"jobs", b"a"]


async def test_unused_rows_are_limited_by_size_and_age(redis, client, monkeypatch):
    monkeypatch.setattr(waiters, "UNUSED_BYTES_MAX", 2 * (NAME_OVERHEAD_BYTES + 10))
    await block(redis, "node1", "BLPOP", "d", 0)

    async def keys_with_rows():
        await flush(redis)
        return sorted(row[:1] for row in redis.cluster.machine.store.subscriptions.tables["node1", BLOCKED])

    await client("BLPOP", "a", "b", "c", "d", 0.001)
    assert await keys_with_rows() == [b"b", b"c", b"d"]
    later_s = asyncio.get_running_loop().time() + waiters.UNUSED_SECONDS_MAX + 1
    local_redis(redis.cluster.hosts["node1"]).waiters.remove_unused(later_s)
    assert await keys_with_rows() == [b"d"]


async def test_a_write_that_serves_no_reader_examines_only_one_of_them(redis, client, monkeypatch):
    monkeypatch.setattr(stream_reads, "count_after", count_after := Mock(wraps=stream_reads.count_after))
    await client("XADD", "s", 1, "a", 1)
    for _ in range(5):
        await block(redis, "node2", "XREAD", "BLOCK", 0, "STREAMS", "s", "$")
    await client("PING")
    count_after.reset_mock()

    await client("XGROUP", "CREATE", "s", "g", 0)

    assert count_after.call_count == 1


PUSH = ConditionalWrite(
    (), (("high", KEEP_VALUE, None, (), False),), "node3", edits=(("high", LIST, None, [(0, 0, [b""], [b"urgent"])]),)
)


@pytest.mark.parametrize("commands", [[PUSH], [*in_pieces("upload", PUSH)]], ids=["whole", "in pieces"])
async def test_an_unapplied_push_to_an_earlier_key_goes_first(client, append_before_next_batch, commands):
    await client("RPUSH", "low", "a")
    append_before_next_batch(*commands)

    assert await client("BLPOP", "high", "low", 0) == [b"high", b"urgent"]


@pytest.mark.parametrize("limit", ["EXAMINED_ENTRIES_MAX", "EXAMINED_BYTES_MAX"])
async def test_all_keys_are_checked_behind_a_long_log(client, entries, append_before_next_batch, monkeypatch, limit):
    monkeypatch.setattr(unapplied, limit, 0)
    await client("RPUSH", "low", "a")
    append_before_next_batch(Delete("unrelated"))

    await client("BLPOP", "high", "low", 0)

    assert checked_keys(entries) == ["high", "low"]


async def test_an_earlier_key_goes_first_if_the_batch_that_emptied_it_fails(
    redis, client, other, append_before_next_batch, monkeypatch
):
    await client.together(("RPUSH", "high", "urgent"), ("RPUSH", "low", "a"))
    monkeypatch.setattr(Writer, "accept", lambda *given, accept=Writer.accept: (accept(*given), arrived()))
    arrived = Mock()
    # The leader runs both requests in one turn, after the second has arrived.
    monkeypatch.setattr(redis.cluster.log, "is_open", lambda: arrived.call_count >= 2)
    append_before_next_batch(Put("paused", b"1", "node3"))

    client.writer.write(said("EVAL", "return redis.call('get', 'paused') or redis.call('lpop', 'high')", 0))
    await eventually(lambda: arrived.called, within_s=10)

    assert await other("BLPOP", "high", "low", 0) == [b"high", b"urgent"]


@pytest.mark.parametrize(
    ("policy", "before", "checked"),
    [
        ("volatile-first", [SetSubscriptions("node3", ()), Invalidate("tag"), Delete("unrelated")], ["b"]),
        ("volatile-first", [SetEviction("allkeys-lru")], ["a", "b"]),
        # The entry of the command itself may evict the stream before it checks the versions.
        ("allkeys-lru", [], ["a", "b"]),
        ("allkeys-lru", [Delete("unrelated")], ["a", "b"]),
    ],
)
async def test_a_skipped_stream_is_checked_if_an_entry_could_evict_it(
    redis, client, entries, append_before_next_batch, policy, before, checked
):
    redis.cluster.log.apply(SetEviction(policy))
    read = "XREADGROUP", "GROUP", "g", "c", "STREAMS", "a", "b", ">", ">"
    await client.together(*[("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in "ab"], read)
    await client("XADD", "b", 1, "job", 1)
    append_before_next_batch(*before)

    assert await client(*read)

    assert checked_keys(entries) == checked
