"""Tests the error texts that client libraries compare: with redis-py's exception classes, and with a real Redis."""

from dataclasses import replace

import pytest
from redis import exceptions
from redis.asyncio import Connection

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.tokens import Tokens
from mufakat_server.services.base.api.errors import refused
from tests.services.protocols.redis.real_redis import redis_server
from tests.services.protocols.redis.tools import Refused
from tests.tiers import needs_redis

TOKEN = "a-token-of-a-reader"
#: Commands whose error is equal to Redis's.
EQUAL = (
    "AUTH secret; AUTH bob secret; AUTH; AUTH a b c; HELLO 4; HELLO x; HELLO 2 NONSENSE; NONSENSE a; CLIENT; "
    "CLUSTER SLOTS; READONLY; "
    "CLIENT MAINT_NOTIFICATIONS ON; CLIENT SETNAME; CLIENT ID 1; CLIENT TRACKING; CLIENT CACHING; COMMAND NONSENSE; "
    f"COMMAND GETKEYS; CONFIG NONSENSE; CONFIG GET; CONFIG SET a; SELECT 16; RENAME none other; EVALSHA {'f' * 40} 0"
).split("; ")
#: Commands whose error begins with Redis's, and has a hint after it.
HINTED = ("JSON.GET k", "CONFIG SET a b")


async def error_of(redis, *commands: str) -> exceptions.RedisError:
    """Sends the commands with redis-py on a new connection. Returns the exception for the last one."""
    # With these options, redis-py sends no commands of its own.
    connection = Connection(host="127.0.0.1", port=redis.ports["node1"], protocol=2, driver_info=None)
    try:
        for command in commands:
            await connection.send_command(*command.split())
            try:
                outcome = await connection.read_response()
            except exceptions.RedisError as error:
                outcome = error
    finally:
        await connection.disconnect()
    return outcome


async def test_redis_py_recognizes_the_errors_of_tokens(redis):
    context = redis.cluster.hosts["node1"]
    tokens = load_settings({"MUFAKAT_AUTH_TOKENS": f"reader:{TOKEN}"}).auth_tokens
    context.settings, context.tokens = replace(context.settings, auth_tokens=tokens), Tokens(tokens)
    for command in ("GET k", "AUTH wrong", "HELLO 2", "HELLO 2 AUTH default wrong"):
        assert type(await error_of(redis, command)) is exceptions.AuthenticationError
    assert type(await error_of(redis, f"AUTH {TOKEN}", "SET k v")) is exceptions.NoPermissionError


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("no_leader", exceptions.BusyLoadingError),
        ("storage_failed", exceptions.ReadOnlyError),
        ("quota", exceptions.OutOfMemoryError),
        ("overloaded", exceptions.TryAgainError),
    ],
)
async def test_redis_py_recognizes_the_errors_of_a_node(redis, reason, expected):
    redis.cluster.replica().closed = refused(reason, "It is a test.")
    assert type(await error_of(redis, "SET k v")) is expected


async def test_an_unsupported_command_is_an_unknown_command_with_a_hint(client):
    assert await client("JSON.GET", "seen", 1) == (
        "ERR unknown command 'JSON.GET', with args beginning with: 'seen' '1' The JSON module is not supported; "
        "store JSON with SET, or with POST /cache/put"
    )


@pytest.mark.parametrize(("name", "subcommand"), [("CLIENT", "SETNAME"), ("COMMAND", "INFO"), ("CONFIG", "GET")])
async def test_the_help_that_an_error_recommends_exists(client, name, subcommand):
    assert (await client(name, "NONSENSE")).endswith(f"Try {name} HELP.")
    assert subcommand in await client(name, "HELP")


@needs_redis
async def test_errors_have_the_texts_of_redis(client, tmp_path):
    async with redis_server(tmp_path) as connect:
        real = await connect()
        for command in (*EQUAL, *HINTED):
            ours, theirs = await client(*command.split()), await real(*command.split())
            assert isinstance(ours, Refused)
            assert ours.startswith(theirs) if command in HINTED else ours == theirs.rstrip()
