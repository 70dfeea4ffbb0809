"""Tests the subcommands of `CLIENT` that inspect or control connections, `ACL WHOAMI` and `WAITAOF`."""

import pytest

from mufakat_server.common.net.connection_usage import Usage
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.token_tools import (
    ADMIN,
    CLIENT,
    LIMITED,
    LIMITED_ADMIN,
    connect_as,
    require_tokens,
)
from tests.services.protocols.redis.tools import said

#: The fields of Redis 7.4, without the two that describe its reply buffer.
FIELDS = """
    id addr laddr fd name age idle flags db sub psub ssub multi watch qbuf qbuf-free argv-mem multi-mem obl oll omem
    tot-mem events cmd user redir resp lib-name lib-ver
"""
#: Recorded from Redis 7.4.
UNBLOCKED = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
ERRORS = {
    "client kill 127.0.0.1:1": "No such client",
    "client kill id 0": "client-id should be greater than 0",
    "client kill type foo": "Unknown client type 'foo'",
    "client kill user nobody": "No such user 'nobody'",
    "client kill skipme x": "syntax error",
    "client kill maxage x": "maxage is not an integer or out of range",
    "client kill maxage 0": "maxage should be greater than 0",
    "client kill a b": "syntax error",
    "client kill id 1 x": "syntax error",
    "client unblock x": "value is not an integer or out of range",
    "client unblock 1 foo": "CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
    "client unblock 1 error x": "unknown subcommand or wrong number of arguments for 'unblock'. Try CLIENT HELP.",
    "client reply x": "syntax error",
    "acl whoami x": "wrong number of arguments for 'acl|whoami' command",
    "waitaof 2 0 0": "value is out of range, value must between 0 and 1",
    "waitaof 0 -1 0": "value is out of range, must be positive",
    "waitaof 0 0 -1": "timeout is negative",
    "waitaof 0 0 x": "timeout is not an integer or out of range",
    "readonly": "This instance has cluster support disabled",
}


async def listed(client):
    lines = (await client("client", "list")).decode().splitlines()
    return [dict(field.split("=", 1) for field in line.split()) for line in lines]


async def block(redis, client, *words):
    """Returns the id of the client, once it waits in the command."""
    number = await client("client", "id")
    client.writer.write(said(*words))
    await eventually(lambda: len(local_redis(redis.cluster.hosts["node1"]).waiters))
    return number


async def test_errors_have_the_texts_of_redis(client):
    assert {words: (await client(*words.split())).removeprefix("ERR ") for words in ERRORS} == ERRORS


async def test_the_list_shows_what_each_connection_does(redis, client):
    reader, subscriber, queuing, blocked, monitor = [await redis.connect() for _ in range(5)]
    for words in ("set k 1", "get k", "ping", "get k"):
        await reader(*words.split())
    await subscriber("psubscribe", "a*")
    await queuing.together(("watch", "k"), ("multi",), ("incr", "k"))
    await block(redis, blocked, "blpop", "jobs", 0)
    await monitor("monitor")

    found = await listed(client)

    assert [" ".join(each[name] for name in ("flags", "cmd", "psub", "multi", "watch")) for each in found] == [
        "N client|list 0 -1 0",
        "N get 0 -1 0",
        "P psubscribe 1 -1 0",
        "x incr 0 1 1",
        "b blpop 0 -1 0",
        "O monitor 0 -1 0",
    ]
    assert list(found[0]) == FIELDS.split()
    assert (found[0]["addr"], found[0]["laddr"]) == (client.address, f"127.0.0.1:{redis.ports['node1']}")


def test_a_connection_is_idle_since_the_measurement_that_saw_its_last_request():
    usage = Usage("redis", 100.0)
    usage.requests += 1
    assert usage.idle_s(110.0) == 0

    usage.measure(111.0)
    usage.measure(112.0)

    assert usage.idle_s(120.0) == 9


@pytest.mark.parametrize(
    "words", ["{address}", "addr {address}", "id {number}", "type normal", "user default", "maxage 60"]
)
async def test_kill_closes_a_blocked_connection_which_then_pops_nothing(redis, client, neighbour, words):
    number = await block(redis, neighbour, "blpop", "jobs", 0)
    for session in local_redis(redis.cluster.hosts["node1"]).sessions:
        session.connection.usage.opened_s -= 100

    reply = await client("client", "kill", *words.format(address=neighbour.address, number=number).split())

    assert reply == (1 if " " in words else "OK")
    assert len(await listed(client)) == 1
    assert await neighbour.reader.read() == b""
    assert [await client("rpush", "jobs", 1), await client("llen", "jobs")] == [1, 1]


async def test_the_id_of_a_client_names_no_client_of_another_node(client, other):
    assert await other("client", "kill", "id", await client("client", "id"), "skipme", "no") == 0


async def test_kill_needs_all_filters_to_match_and_can_include_the_caller(client, neighbour):
    assert await client("client", "kill", "type", "normal", "maxage", 1_000) == 0
    assert await client("client", "kill", "laddr", (await listed(client))[0]["laddr"], "skipme", "no") == 2
    assert await client.reader.read() == b""


@pytest.mark.parametrize("words", ["blpop jobs 0", "xread block 0 streams jobs $"])
@pytest.mark.parametrize(("reason", "reply"), [((), None), (("error",), UNBLOCKED)])
async def test_unblock_ends_the_wait_and_keeps_the_connection(redis, client, neighbour, words, reason, reply):
    number = await block(redis, neighbour, *words.split())

    assert await client.together(*[("client", "unblock", number, *reason)] * 2) == [1, 0]
    assert [await neighbour.heard(), await neighbour("ping")] == [reply, "PONG"]


async def test_controlling_connections_needs_an_admin_and_respects_prefixes(redis):
    require_tokens(redis)
    admin, user, owner = [await connect_as(redis, token) for token in (ADMIN, CLIENT, LIMITED_ADMIN)]
    number = await block(redis, await connect_as(redis, LIMITED), "blpop", "own:jobs", 0)

    for words in (("client", "kill", "id", number), ("client", "unblock", number)):
        assert (await user(*words)).startswith("NOPERM")
        assert await owner(*words) == 0
    assert await owner("client", "kill", "user", "shop") == "ERR No such user 'shop'"
    assert [each["user"] for each in await listed(admin)] == ["admin", "client", "owner", "shop"]
    assert await admin("client", "kill", "user", "shop") == 1


async def test_whoami_returns_the_name_of_the_token(redis, client):
    assert await client("acl", "whoami") == b"default"
    require_tokens(redis)

    assert await (await connect_as(redis, LIMITED))("acl", "whoami") == b"shop"


@pytest.mark.long
@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        ("client reply off; incr n; get n; get n; nonsense; client reply skip; incr n; client reply on", ["OK"]),
        ("client reply skip; incr n; incr n", [2]),
        ("incr n; get n; client reply skip; client reply skip; get n; incr n", [1, b"1", 2]),
        ("client reply off; set n 2; subscribe a; reset", [[b"subscribe", b"a", 1], "RESET"]),
    ],
)
async def test_client_reply_drops_replies_but_runs_the_commands(client, commands, replies):
    client.writer.write(b"".join(said(*words.split()) for words in commands.split(";")))

    assert [await client.heard() for _ in replies] == replies
    assert await client("get", "n") == b"2"


async def test_waitaof_reports_whether_the_local_disk_has_the_writes(redis, client, monkeypatch):
    await client("set", "k", 1)
    assert (await client("waitaof", 1, 0, 0))[0] == 1

    monkeypatch.setattr(redis.cluster.replica(), "is_durable", False)

    assert [(await client("waitaof", *words))[0] for words in ((0, 0, 0), (1, 0, 10))] == [0, 0]
