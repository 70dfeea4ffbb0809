"""Tests `SLOWLOG` and `MONITOR`."""

import re
import time

import pytest

from mufakat_server.services.base.node import slow_commands
from mufakat_server.services.protocols.redis.monitoring import monitors
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.token_tools import (
    ADMIN,
    CLIENT,
    LIMITED,
    LIMITED_ADMIN,
    READER,
    connect_as,
    require_tokens,
)
from tests.services.protocols.redis.tools import said


@pytest.fixture
def slow(redis):
    """The slow log of the first node, set to record every command."""
    slow = local_redis(redis.cluster.hosts["node1"]).slow_log
    slow.set_threshold(0)
    return slow


async def logged(client):
    """Returns the commands in the slow log, oldest first."""
    return [b" ".join(entry[3]).decode() for entry in reversed(await client("slowlog", "get", -1))]


async def shown(monitor, count):
    return [(await monitor.heard()).partition("] ")[2] for _ in range(count)]


async def test_an_entry_has_the_fields_of_redis_and_stays_on_its_node(client, other, slow):
    await client.together(("client", "setname", "web"), ("set", "k", "v"))

    ((number, time_s, duration_us, *rest),) = await client("slowlog", "get", 1)

    assert (number, rest) == (1, [[b"set", b"k", b"v"], client.address.encode(), b"web"])
    assert abs(time_s - time.time()) < 60 and 0 < duration_us < 20_000_000
    assert await other("slowlog", "len") == 0


async def test_a_threshold_of_zero_logs_pipelines_hits_and_transactions(client, slow):
    await client.together(("set", "a", 1), ("set", "b", 2))
    await client("get", "a")
    await client("get", "a")
    await client.together(("multi",), ("incr", "a"), ("ping",), ("exec",))

    found = await logged(client)

    assert found == ["set a 1", "set b 2", "get a", "get a", "multi", "incr a", "ping", "exec incr a ping"]


async def test_a_slow_pipeline_gets_one_entry_for_each_command_name(client, slow):
    slow.set_threshold(1)

    await client.together(*[("set", "k", number) for number in range(50)], ("incr", "k"))

    assert await logged(client) == ["set k 49", "incr k"]


async def test_a_long_command_is_truncated_as_in_redis(client, slow):
    await client("sadd", "s", "x" * 129, *range(40))

    words = (await client("slowlog", "get"))[0][3]

    assert (len(words), words[2], words[-1]) == (32, b"x" * 128 + b"... (1 more bytes)", b"... (12 more arguments)")


@pytest.mark.long
async def test_waiting_for_data_is_not_slowness(client, slow):
    assert await client("blpop", "empty", 0.3) is None

    assert (await client("slowlog", "get"))[0][2] < 300_000
    assert int(re.search(rb"blpop:calls=1,usec=(\d+)", await client("info", "commandstats"))[1]) < 300_000


async def test_the_log_is_bounded_in_entries_and_in_bytes(client, slow, monkeypatch):
    slow.set_entries_max(12)
    await client.together(*[("ping", number) for number in range(20)])
    assert [await client("slowlog", "len"), len(await client("slowlog", "get"))] == [12, 10]

    monkeypatch.setattr(slow_commands, "BYTES_MAX", 6_500)
    await client("sadd", "s", *["x" * 200] * 30)

    assert await client("slowlog", "len") == 1


async def test_reset_empties_the_log_and_a_negative_threshold_turns_it_off(client, slow):
    await client("ping")
    slow.set_threshold(-1)

    assert await client.together(("slowlog", "reset"), ("set", "k", 1), ("slowlog", "len")) == ["OK", "OK", 0]
    assert await client("slowlog", "get", -2) == "ERR count should be greater than or equal to -1"


async def test_a_monitor_sees_writes_hits_transactions_and_blocked_commands(redis, client, neighbour):
    await neighbour.together(("set", "k", 1), ("get", "k"))
    assert await client("monitor") == "OK"

    await neighbour("get", "k")
    await neighbour.together(("select", 3), ("set", "k", b'a "b"\\\n\xff'), ("multi",), ("del", "k"), ("exec",))
    neighbour.writer.write(said("blpop", "empty", 0))
    await eventually(lambda: len(local_redis(redis.cluster.hosts["node1"]).waiters))

    assert re.fullmatch(rf'\d{{10}}\.\d{{6}} \[0 {neighbour.address}\] "get" "k"', await client.heard())
    assert await shown(client, 1) == ['"select" "3"']
    assert (await client.heard()).endswith(rf'[3 {neighbour.address}] "set" "k" "a \"b\"\\\n\xff"')
    assert await shown(client, 4) == ['"multi"', '"del" "k"', '"exec"', '"blpop" "empty" "0"']


async def test_a_monitor_sees_only_the_beginning_of_a_large_transaction(client, neighbour):
    await client("monitor")

    await neighbour.together(("multi",), *[("set", "k", "x" * 1_000)] * 300, ("exec",))

    lines = [await client.heard()]
    while not lines[-1].endswith('"exec"'):
        lines.append(await client.heard())
    assert 200 < len(lines) < 300


async def test_reset_ends_monitoring(client, neighbour):
    assert await client.together(("monitor",), ("reset",)) == ["OK", "RESET"]

    await neighbour("set", "k", 1)

    assert await client("ping") == "PONG"


@pytest.mark.long
async def test_a_monitor_that_does_not_read_is_disconnected(redis, client, neighbour, monkeypatch):
    monkeypatch.setattr(monitors, "UNSENT_BYTES_MAX", 1_000)
    await client("monitor")
    client.writer.transport.pause_reading()

    for _ in range(200):
        await neighbour("exists", *[b"\xff" * 1_000] * 100)
        if (await neighbour("client", "list")).count(b"\n") == 1:
            return
    pytest.fail("the monitor is still connected")


async def test_no_token_is_shown_even_in_a_mistyped_command(redis, slow):
    require_tokens(redis)
    admin, monitor, user = await connect_as(redis, ADMIN), await connect_as(redis, ADMIN), await redis.connect()
    await monitor("monitor")

    await user.together(
        ("auht", CLIENT),
        ("get", CLIENT),
        ("auth", CLIENT),
        ("auth", "user", CLIENT + "x"),
        ("auht", CLIENT + "x"),
        ("hello", 2, "auht", "user", CLIENT + "x"),
        ("set", "k", CLIENT),
        ("multi",),
        ("get", CLIENT),
        ("exec",),
    )

    lines = await shown(monitor, 7)
    assert lines[0] == '"auth" "(redacted)"' and lines[-1] == '"exec"'
    assert "exec get (redacted)" in (found := await logged(admin))
    assert "secret" not in str([lines, found])


@pytest.mark.parametrize(
    "command",
    ["acl setuser u >secret", "config set timeout 0 RequirePass secret", "sentinel set mufakat auth-pass secret"],
)
async def test_a_password_for_a_redis_server_is_not_shown(redis, slow, command):
    require_tokens(redis)
    admin = await connect_as(redis, ADMIN)

    await admin.together(command.split())

    name, subcommand, *rest = command.split()
    assert f"{name} {subcommand}{' (redacted)' * len(rest)}" in await logged(admin)


async def test_a_token_that_is_a_client_name_is_not_shown(redis, slow):
    require_tokens(redis)
    admin, reader = await connect_as(redis, ADMIN), await connect_as(redis, READER)

    await admin.together(*(("client", *words.split(), ADMIN) for words in ("setname", "setinfo lib-name")))

    assert b" name=(redacted) " in (listed := await reader("client", "list"))
    assert ADMIN not in str([listed, await reader("slowlog", "get", -1)])
    assert await admin("client", "getname") == ADMIN.encode()


async def test_a_token_with_prefixes_sees_only_its_own_commands(redis, slow):
    require_tokens(redis)
    monitor, reader = await connect_as(redis, LIMITED_ADMIN), await connect_as(redis, READER)
    limited, same = await connect_as(redis, LIMITED), await connect_as(redis, LIMITED_ADMIN)
    await monitor("monitor")

    await reader("get", "foreign")
    await limited("get", "own:1")
    await same("get", "own:2")

    assert await shown(monitor, 1) == ['"get" "own:2"']
    assert await logged(limited) == ["auth (redacted)", "get own:1"]
    assert {"get foreign", "get own:1"} < set(await logged(reader))


@pytest.mark.parametrize(
    ("token", "command"), [(CLIENT, "monitor"), (CLIENT, "slowlog reset"), (LIMITED_ADMIN, "slowlog reset")]
)
async def test_monitoring_and_resetting_need_an_admin(redis, token, command):
    require_tokens(redis)

    assert (await (await connect_as(redis, token))(*command.split())).startswith("NOPERM")
