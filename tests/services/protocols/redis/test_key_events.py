"""Tests the keyspace notifications that `notify-keyspace-events` turns on. Expected events are those of Redis 7.4."""

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import KEY_EVENT, Delete, SetKeyEvents
from mufakat_server.services.protocols.redis.notifications.command_events import RULES
from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.services.log import Log
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.wall_clock import Clock, sweep

SETTING = "notify-keyspace-events"


class Events:
    """Subscribes at another node than that of the client. An event is the text `event key`."""

    def __init__(self, client, subscriber):
        self.client, self.subscriber = client, subscriber

    async def of(self, commands):
        """Sends the commands as a pipeline, and returns the events since the last call."""
        await self.client.together(*map(str.split, commands.split("; ")))
        return "; ".join(await self.taken())

    async def taken(self):
        await self.client("PUBLISH", "__keyevent@0__:end", "")
        events = []
        while (message := await self.subscriber.heard())[2] != b"__keyevent@0__:end":
            events.append((message[2].partition(b":")[2] + b" " + message[3]).decode())
        return events


@pytest.fixture
async def events(client, other):
    assert await client("CONFIG", "SET", SETTING, "EA") == "OK"
    await other("PSUBSCRIBE", "__keyevent@*")
    return Events(client, other)


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("SET a 1 EX 100; SET a 2 KEEPTTL; GETEX a PERSIST; GETEX a PERSIST", "set a; expire a; set a; persist a"),
        ("SET a 1; DEL a missing; DEL a; SET a 2", "set a; del a; set a"),
        ("SET a 1; RENAME a b; MOVE b 1; FLUSHALL", "set a; rename_from a; rename_to b; move_from b; move_to b"),
        ("RPUSH a 1; LTRIM a 0 5; LTRIM b 0 5; LMOVE a b LEFT LEFT", "rpush a; ltrim a; lpush b; lpop a; del a"),
        ("SADD a 1 2; SADD a 1; SPOP a; SPOP a 5; SPOP a", "sadd a; spop a; spop a; del a"),
        ("SET a 1; SINTERSTORE a none; SINTERSTORE a none", "set a; del a"),
        ("XADD a 1 f v; XADD a MAXLEN 1 2 f v", "xadd a; xadd a; xtrim a"),
        (
            "XADD a 1 f v; XGROUP CREATE a g 0; XREADGROUP GROUP g c STREAMS a >; XREADGROUP GROUP g c STREAMS a 0; "
            "XCLAIM a g d 0 1; XGROUP DELCONSUMER a g c; XGROUP DELCONSUMER a g c; XGROUP CREATECONSUMER a g c",
            "xadd a; xgroup-create a; xgroup-createconsumer a; xgroup-createconsumer a; xgroup-delconsumer a; "
            "xgroup-createconsumer a",
        ),
        (
            "HSET a f 1 g 1; HEXPIRE a 99 FIELDS 2 f x; HEXPIRE a 99 NX FIELDS 1 f; HPERSIST a FIELDS 1 f; "
            "HPERSIST a FIELDS 1 f; HEXPIRE a 0 FIELDS 1 f; HEXPIREAT a 1 FIELDS 1 g",
            "hset a; hexpire a; hpersist a; hdel a; hdel a; del a",
        ),
        ("PFADD a; PFADD a 1; PFADD a 1; PFCOUNT a; PFMERGE b a; PFMERGE b a", "pfadd a; pfadd a; pfadd b; pfadd b"),
        (
            "GEOADD a 1 1 m; GEOADD a 1 1 m; GEOSEARCHSTORE b a FROMMEMBER m BYRADIUS 1 km; GEORADIUS a 1 1 1 km; "
            "GEORADIUSBYMEMBER a m 1 km STOREDIST c; GEORADIUS a 50 50 1 km STORE b",
            "zadd a; geosearchstore b; georadiusstore c; del b",
        ),
        ("MULTI; SET a x; INCR a; HSET b f v; HDEL b f; EXEC", "set a; hset b; hdel b; del b"),
        ("MULTI; SET a 1; DISCARD; WATCH a; SET a 2; MULTI; SET b 1; EXEC", "set a"),
        ("EVAL redis.call('set','a','x')redis.pcall('incr','a')redis.call('del','a') 0", "set a; del a"),
        ("EVAL redis.call('set','a','x')error('failed') 0", ""),
    ],
)
async def test_committed_writes_are_announced_in_order(events, commands, expected):
    assert await events.of(commands) == expected


def test_each_write_command_has_a_rule_or_no_events():
    writes = {name.lower() for name, each in COMMANDS.items() if each.on_staged and each.right != "reader"}

    assert writes - RULES.keys() == {*b"eval evalsha flushall flushdb publish script spublish swapdb xack".split()}


async def test_deletions_and_expiries_of_stored_keys_are_announced_once(redis, events):
    await events.of("MSET a 1 b 1 c 1; PSETEX d 50 1; RPUSH e 1")

    assert await events.of("DEL a; EXPIRE b 0; LPOP e") == "del a; del b; lpop e; del e"
    redis.cluster.log.apply(Delete("c"))
    redis.cluster.log.advance(100)
    assert await events.of("SET d 2") == "del c; expired d; set d"


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("HGET a f; HGET a f; HDEL gone f; DEL gone", "hexpired a; hexpired gone; del gone"),
        ("HDEL a f; HSETNX gone f 1", "hexpired a; hexpired gone; del gone; hset gone"),
        ("RENAME a b; DEL gone", "hexpired a; rename_from a; rename_to b; hexpired gone; del gone"),
        ("EVAL redis.call('hlen','a')redis.call('set','b','1') 0", "hexpired a; set b"),
        ("MULTI; LPOP a; HDEL a g; EXEC", "hexpired a; hdel a; del a"),
    ],
)
async def test_expired_fields_are_announced_once_by_the_command_that_finds_them(redis, events, commands, expected):
    clock = Clock(*redis.cluster.hosts.values())
    await events.of("HSET a f 1 g 1; HSET gone f 1; HEXPIRE a 1 FIELDS 1 f; HEXPIRE gone 1 FIELDS 1 f")
    clock.now_ms += 1000

    assert await events.of(commands) == expected


async def test_expired_fields_of_an_untouched_hash_are_announced(redis, events):
    clock = Clock(*redis.cluster.hosts.values())
    await events.of("HSET a f 1; HEXPIRE a 1 FIELDS 1 f")
    clock.now_ms += 1000

    await sweep(redis)

    assert await events.taken() == ["hexpired a", "del a"]


async def test_a_restored_key_is_new_unless_it_has_expired(client, events):
    await events.of(f"SET a 1; CONFIG SET {SETTING} Egn")
    dump = await client("DUMP", "a")

    await client.together(("RESTORE", "a", 9000, dump, "REPLACE"), ("RESTORE", "a", 1, dump, "REPLACE", "ABSTTL"))

    assert await events.taken() == ["new a", "restore a", "del a"]


async def test_only_the_chosen_classes_are_announced_in_the_chosen_channels(redis, client, events):
    by_key = await redis.connect("node3")
    await by_key("SUBSCRIBE", "__keyspace@0__:a")

    await client("CONFIG", "SET", SETTING, "Eln")
    assert await events.of("SET b 1 EX 100; RPUSH a 1; RPUSH a 2; DEL a") == "new b; new a; rpush a; rpush a; del a"
    await client("CONFIG", "SET", SETTING, "Kl")
    assert await events.of("LPUSH a 1; DEL b") == "del b"
    assert [(await by_key.heard())[2] for _ in range(2)] == [b"del", b"lpush"]
    await client("CONFIG", "SET", SETTING, "")
    assert await events.of("RPOP a; SET b 1") == "del a"


async def test_a_blocked_client_causes_events_when_it_is_served(redis, events):
    blocked = await redis.connect("node3")
    blocked.writer.write(b"BLPOP a 0\r\n")

    await events.client("RPUSH", "a", 1)
    await blocked.heard()

    assert await events.taken() == ["rpush a", "lpop a", "del a"]


@pytest.mark.long
async def test_a_large_commit_announces_each_key_once(client, events):
    keys = [f"key{number}" for number in range(1500)]

    await client("MSET", *[word for key in keys for word in (key, 1)])
    await client("DEL", *keys)

    assert await events.taken() == [f"{event} {key}" for event in ("set", "del") for key in keys]


async def test_the_events_of_a_script_count_against_its_bytes(redis, client, events):
    set_limits(redis, command_bytes=10_000, data_bytes_min=0)

    reply = await client("EVAL", "for i = 1, 100 do redis.call('incr', KEYS[1]) end", 1, "k" * 1000)

    assert "too many bytes" in reply
    assert await events.taken() == []


@pytest.mark.parametrize(
    ("value", "reported"),
    [("KEA", "AKE"), ("nAE", "AnE"), ("E$g", "g$xeE"), ("Egx", "gxeE"), ("Ex", "xeKE"), ("A", "xeKE"), ("", "xeKE")],
)
async def test_every_node_reports_the_classes_that_are_on(client, other, value, reported):
    assert await client.together(("CONFIG", "SET", SETTING, "Kz"), ("CONFIG", "SET", SETTING, value)) == ["OK"] * 2
    assert await other("CONFIG", "GET", SETTING) == [SETTING.encode(), reported.encode()]


@pytest.mark.parametrize(("value", "error"), [("KEQ", "Invalid event class"), ("KEAm", "'m' (key misses) is not")])
async def test_unknown_classes_and_key_misses_are_rejected(client, value, error):
    assert error in await client("CONFIG", "SET", SETTING, value)


def test_the_setting_keeps_its_stored_form_and_survives_a_snapshot():
    log = Log("cache")
    log(RaiseVersion(SetKeyEvents.SINCE))

    log.apply(b"\x94\xaakey_events\x91\xa4gxeE\xc0\xc0")

    assert encode_command(SetKeyEvents("gxeE")) == b"\x94\xaakey_events\x91\xa4gxeE\xc0\xc0"
    assert ["key_events", "gxeE"] in log.machine.inner.snapshot()
    assert (log.restored().machine.inner.store.key_events, KEY_EVENT) == ("gxeE", -1)
