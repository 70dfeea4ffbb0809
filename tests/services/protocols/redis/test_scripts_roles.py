"""Tests `MUFAKAT_CACHE_SCRIPT_ROLES`, which limits scripts to some roles or turns them off."""

from dataclasses import replace
from hashlib import sha1

import pytest

from mufakat_server.common.settings.config import SettingsError
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.protocols.redis.scripts.lua import Interpreter
from tests.services.protocols.redis.token_tools import ADMIN, CLIENT, READER, connect_as, require_tokens

VARIABLE = "MUFAKAT_CACHE_SCRIPT_ROLES"
TEXT = "return 7"
DIGEST = sha1(TEXT.encode()).hexdigest()
USES = [
    ("EVAL", TEXT, 0),
    ("eval_ro", TEXT, 0),
    ("EVALSHA", DIGEST, 0),
    ("EVALSHA_RO", DIGEST, 0),
    ("script", "load", TEXT),
]


def allow(redis, roles, *nodes):
    for node, context in redis.cluster.hosts.items():
        if node in nodes or not nodes:
            parsed = load_settings({VARIABLE: roles}).cache_script_roles
            context.settings = replace(context.settings, cache_script_roles=parsed)


def is_rejection(reply):
    return isinstance(reply, str) and reply.startswith("NOPERM") and VARIABLE in reply


@pytest.mark.parametrize("words", USES, ids=lambda words: words[0])
@pytest.mark.parametrize("node", ["node1", "node2"], ids=["leader", "follower"])
async def test_node_without_scripts_rejects_each_use_by_its_clients(redis, monkeypatch, node, words):
    client = await redis.connect(node)
    await client("SCRIPT", "LOAD", TEXT)
    allow(redis, "none", node)
    monkeypatch.delattr(Interpreter, "run")
    monkeypatch.delattr(Interpreter, "check")

    alone = await client(*words)
    before, piped, after = await client.together(("INCR", "a"), words, ("INCR", "a"))
    _, _, queued, executed = await client.together(("MULTI",), ("INCR", "a"), words, ("EXEC",))

    assert all(map(is_rejection, (alone, piped, queued))) and "turned off" in alone
    assert (1, 2, b"2") == (before, after, await client("GET", "a")) and executed.startswith("EXECABORT")


@pytest.mark.parametrize("words", [words for words in USES if "_ro" not in words[0].lower()], ids=repr)
async def test_leader_without_scripts_runs_none_for_other_nodes(redis, other, words):
    """The other node may not have been restarted with the setting yet."""
    await other("SCRIPT", "LOAD", TEXT)
    allow(redis, "none", "node1")

    alone, _, _, (executed,) = await other.together(words, ("MULTI",), words, ("EXEC",))

    assert is_rejection(alone) and is_rejection(executed)


@pytest.mark.parametrize(
    ("roles", "allowed"),
    [("", [READER, CLIENT, ADMIN]), ("client, Admin", [CLIENT, ADMIN]), ("reader", [READER]), ("NONE", [])],
)
async def test_only_the_listed_roles_run_scripts(redis, roles, allowed):
    require_tokens(redis)
    allow(redis, roles)

    for token in (READER, CLIENT, ADMIN):
        client = await connect_as(redis, token)
        for name in ("EVAL_RO",) if token == READER else ("EVAL_RO", "EVAL"):
            reply = await client(name, TEXT, 0)
            assert reply == 7 if token in allowed else is_rejection(reply)


async def test_roles_do_not_matter_without_authentication(redis, client):
    allow(redis, "admin")

    assert 7 == await client("EVAL", TEXT, 0)


async def test_stored_scripts_can_be_removed_while_scripts_are_off(redis, client):
    await client("SCRIPT", "LOAD", TEXT)
    allow(redis, "none")

    exists = "SCRIPT", "EXISTS", DIGEST
    assert [[1], "OK", [0]] == await client.together(exists, ("SCRIPT", "FLUSH"), exists)


@pytest.mark.parametrize("text", ["off", "admin,none", "admin client", ","])
def test_mistake_in_the_setting_is_rejected(text):
    with pytest.raises(SettingsError, match=f"{VARIABLE}.*reader, client, admin.*none"):
        load_settings({VARIABLE: text})
