"""`DUMP` and `RESTORE`."""

import asyncio

import pytest

from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.layouts import CONSUMER, STREAM, unpack_consumer
from mufakat_server.services.protocols.redis.rdb import lzf
from mufakat_server.services.protocols.redis.rdb.payloads import decode, encode
from mufakat_server.services.protocols.redis.rdb.primitives import length_bytes
from mufakat_server.services.protocols.redis.rdb.values import ZERO_ID, Hash, SortedSet, Stream
from mufakat_server.services.protocols.redis.staging.long_runs import LongRun
from tests.services.protocols.redis.rdb.random_values import random_values, stream_id
from tests.services.protocols.redis.rdb.samples import (
    LATER_MS,
    MANY,
    PLAIN,
    PLAIN_COMMANDS,
    STREAM_COMMANDS,
    TIMED,
    commands_for,
    real_server,
    sealed,
)
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import Refused, block
from tests.tiers import needs_redis, seeds

TEXT, LIST = encode(b"text"), encode([b"a", b"b"])


def layout(value):
    """A consumer's record has two forms with the same meaning."""
    pairs = zip(*value.read(0, value.count), strict=True)
    is_stream = value.kind == STREAM
    return value.kind, [(key, unpack_consumer(v) if is_stream and key[:1] == CONSUMER else v) for key, v in pairs]


@seeds(3, 30)
async def test_another_node_dumps_what_was_restored(client, other, seed):
    for value in random_values(seed):
        assert await client("RESTORE", "key", 0, encode(value), "REPLACE") == "OK"
        assert decode(await other("DUMP", "key")) == value
    assert await client("DUMP", "missing") is None


async def test_dump_has_what_commands_wrote(client):
    await client.together(*PLAIN_COMMANDS, ("SETBIT", "bitmap", 4000, 1))
    for key, value in (PLAIN | {b"bitmap": bytes(500) + b"\x80"}).items():
        assert decode(await client("DUMP", key)) == value


async def test_restore_stores_exactly_the_elements_that_commands_would(redis, client):
    await client.together(*PLAIN_COMMANDS, *STREAM_COMMANDS)
    keys = [b"small hash", b"hash", b"list", b"set", b"zset", b"stream", b"empty stream"]
    for key in keys:
        assert await client("RESTORE", b"copy of " + key, 0, await client("DUMP", key)) == "OK"
    line = local_cache(redis.cluster.hosts["node1"]).coherence.store.line
    for key in map(bytes.decode, keys):
        assert layout(line("copy of " + key).value) == layout(line(key).value)


@pytest.mark.parametrize("payload", [TEXT, LIST])
async def test_restore_replaces_the_value_and_its_expiry(client, payload):
    await client.together(("SADD", "key", "old"), ("EXPIRE", "key", 5))
    assert await client("RESTORE", "key", 0, payload) == "BUSYKEY Target key name already exists."
    assert await client("RESTORE", "key", 0, payload, "replace", "IDLETIME", 5) == "OK"
    assert await client.together(("PTTL", "key"), ("DUMP", "key")) == [-1, payload]
    await client("RESTORE", "key", 90_000, payload, "REPLACE", "FREQ", 255)
    assert 60_000 < await client("PTTL", "key") <= 90_000
    await client("RESTORE", "key", LATER_MS, payload, "REPLACE", "ABSTTL")
    assert await client("PEXPIRETIME", "key") == LATER_MS
    assert await client("RESTORE", "key", 2**63 - 1, payload, "REPLACE") == "OK"
    assert await client("RESTORE", "key", 1, payload, "REPLACE", "ABSTTL") == "OK"
    assert await client("EXISTS", "key") == 0


async def test_restore_drops_the_fields_that_have_expired(client):
    await client("RESTORE", "some", 0, encode(Hash({b"a": b"1", b"b": b"2"}, {b"a": 1})))
    await client("RESTORE", "all", 0, encode(Hash({b"a": b"1"}, {b"a": 1})))
    assert await client.together(("HGETALL", "some"), ("EXISTS", "all")) == [[b"b", b"2"], 0]


async def test_restored_fields_keep_their_expiries(client):
    value = TIMED[b"timed hash"]
    await client.together(*commands_for("written", value))
    await client("RESTORE", "key", 0, await client("DUMP", "written"))
    assert await client("HLEN", "key") == len(value.fields)
    assert await client("HPEXPIRETIME", "key", "FIELDS", 2, *MANY[:2]) == [-1, LATER_MS]


async def test_a_hyperloglog_is_dumped_as_its_string(client):
    await client("PFADD", "first", *MANY)
    await client("RESTORE", "copy", 0, await client("DUMP", "first"))
    assert decode(await client("DUMP", "copy")) == await client("GET", "first")
    assert await client("PFCOUNT", "copy") == await client("PFCOUNT", "first")


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ((-1, TEXT), "Invalid TTL value, must be >= 0"),
        (("soon", TEXT), "value is not an integer or out of range"),
        ((0, TEXT, "IDLETIME", -1), "Invalid IDLETIME value, must be >= 0"),
        ((0, TEXT, "FREQ", 256), "Invalid FREQ value, must be >= 0 and <= 255"),
        ((0, TEXT, "FREQ", 1, "IDLETIME", 1), "syntax error"),
        ((0, TEXT, "FREQ"), "syntax error"),
        ((0, TEXT, "NX"), "syntax error"),
        ((0, b""), "DUMP payload version or checksum are wrong"),
        ((0, b"\x01" + TEXT[1:]), "DUMP payload version or checksum are wrong"),
        ((0, sealed(b"\x00\x05a")), "Bad data format: the data ends too early (at byte 2)"),
        ((0, sealed(b"\x1c\x00\x00")), "Bad data format: an array of Redis 8 is not supported (at byte 1)"),
    ],
)
async def test_a_bad_restore_changes_nothing(client, words, error):
    await client("SET", "key", "old")
    assert await client("RESTORE", "key", *words[:2], "REPLACE", *words[2:]) == "ERR " + error
    assert await client("GET", "key") == b"old"


async def test_a_long_compressed_string_is_decoded_with_pauses(client, monkeypatch):
    """The library is fast enough without pauses, so this test uses the decoder of Python 3.15."""
    monkeypatch.setattr(lzf, "decompress", lzf.decode)
    pauses, pause = [], LongRun.pause
    monkeypatch.setattr(LongRun, "pause", lambda *arguments: pauses.append(pause(*arguments)))
    compressed = b"\x00a" + b"\x20\x00" * 150_000
    payload = sealed(b"\x00\xc3" + length_bytes(len(compressed)) + length_bytes(450_001) + compressed)

    assert await client("RESTORE", "key", 0, payload) == "OK"

    assert len(pauses) >= 5
    assert await client("GET", "key") == b"a" * 450_001


@pytest.mark.parametrize("decompress", [lzf.decompress, lzf.decode])
@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_long_compressed_string_is_restored_in_a_transaction_and_in_a_script(
    client, monkeypatch, is_damaged, decompress
):
    monkeypatch.setattr(lzf, "decompress", decompress)
    compressed = b"\x00a" + b"\x20\x00" * 50_000
    payload = sealed(b"\x00\xc3" + length_bytes(len(compressed)) + length_bytes(150_001 + is_damaged) + compressed)
    script = "redis.call('INCR', KEYS[2]) return redis.pcall('RESTORE', KEYS[1], 0, ARGV[1])"

    for words in (["MULTI"], ["INCR", "runs"], ["RESTORE", "a", 0, payload]):
        await client(*words)
    replies = [(await client("EXEC"))[1], await client("EVAL", script, 2, "b", "runs", payload)]

    assert all("is damaged" in each if is_damaged else each == "OK" for each in replies), replies
    value = None if is_damaged else b"a" * 150_001
    assert await client("MGET", "a", "b", "runs") == [value, value, b"2"]


async def test_only_the_limits_on_bytes_apply(redis, client):
    set_limits(redis, items=100, value_bytes=1000, element_bytes_min=0, command_bytes=50_000, data_bytes_min=0)
    many = [b"%d" % number for number in range(2000)]
    assert await client("RESTORE", "many", 0, encode(many)) == "OK"
    assert decode(await client("DUMP", "many")) == many
    # The size is checked before the string is decompressed, so the content does not matter.
    compressed = bytes(24_000)
    entries = {stream_id(1, number): (b"f" * 1000, b"") for number in range(60)}
    for payload, error in [
        (encode(b"x" * 1001), "the value has 1001 bytes"),
        (encode([b"x" * 1001]), "an element has 1001 bytes"),
        (encode(Stream(entries, stream_id(2, 0), ZERO_ID, 60)), "the value needs"),
        (sealed(b"\x00\xc3" + length_bytes(len(compressed)) + length_bytes(2 << 20) + compressed), "a string in"),
    ]:
        reply = await client("RESTORE", "key", 0, payload)
        assert isinstance(reply, Refused) and error in reply and "raise MUFAKAT_" in reply


@pytest.mark.parametrize("kind", [list, set, SortedSet, Hash, Stream])
async def test_a_large_value_is_converted_with_pauses(client, kind, monkeypatch):
    pauses, pause = [], LongRun.pause
    monkeypatch.setattr(LongRun, "pause", lambda *arguments: pauses.append(pause(*arguments)))
    ids = [stream_id(1, number) for number in range(8000)]
    value = {
        list: ids,
        set: set(ids),
        SortedSet: SortedSet(dict.fromkeys(ids, 1.0)),
        Hash: Hash(dict.fromkeys(ids, b"")),
        Stream: Stream(dict.fromkeys(ids, (b"a", b"b")), ids[-1], ZERO_ID, len(ids)),
    }[kind]
    assert await client("RESTORE", "key", 0, encode(value)) == "OK"
    restoring = len(pauses)
    assert decode(await client("DUMP", "key")) == value
    assert 0 < restoring < len(pauses)


async def test_both_commands_work_in_transactions_and_scripts(client):
    script = "return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))"
    commands = ("RESTORE", "a", 0, LIST), ("RPUSH", "a", "c"), ("EVAL", script, 2, "a", "b"), ("LRANGE", "b", 0, -1)
    assert (await client.together(("MULTI",), *commands, ("EXEC",)))[-1] == ["OK", 3, "OK", [b"a", b"b", b"c"]]


async def test_restore_serves_a_blocked_client(redis, client):
    popper = await block(redis, "node2", "BLPOP", "jobs", 0)
    await client("RESTORE-ASKING", "jobs", 0, LIST)
    assert await popper.heard() == [b"jobs", b"a"]


@pytest.mark.long
@needs_redis
async def test_keys_migrate_from_a_real_server_and_can_be_restored_there(redis, client, tmp_path):
    with real_server("redis-server", tmp_path) as real:
        for words in PLAIN_COMMANDS + STREAM_COMMANDS:
            real.execute_command(*words)
        real.pexpire("list", 90_000)
        values = {key: decode(real.dump(key)) for key in real.keys()}  # noqa: SIM118 - not a dict
        await asyncio.to_thread(real.migrate, "127.0.0.1", redis.ports["node2"], [*values], 2, 20_000)
        await client("SELECT", 2)
        assert 60_000 < await client("PTTL", "list") <= 90_000
        for key, value in values.items():
            real.restore(key, 0, await client("DUMP", key))
            assert decode(real.dump(key)) == value
