"""Tests `COMMAND`: arities, key positions and key flags."""

import pytest

from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.services.protocols.redis.real_redis import redis_server
from tests.services.protocols.redis.tools import Refused
from tests.tiers import REDIS_7_4, needs_redis_7_4

#: Each command gets each beginning of these arguments, so each also gets some that are valid for it.
ARGUMENTS = (
    "a b c d e f g h i j",
    "2 a b LEFT",
    "a 2 b c MIN",
    "a 0 b",
    "COUNT 1 STREAMS a b 0 0",
    "GROUP g c STREAMS a b > >",
    "a BY store STORE b",
    "a 1 2 3 km STORE b",
    "a m 3 km STOREDIST b",
    "a v GET",
    "a GET u8 0 SET u8 0 1",
)


@pytest.mark.parametrize(
    ("words", "keys"),
    [
        ("MSET a 1 b 2", "a b"),
        ("WATCH a b", "a b"),
        ("BLPOP a b 0", "a b"),
        ("BLMPOP 0 2 a b LEFT", "a b"),
        ("ZUNIONSTORE a 2 b c WEIGHTS 1 2", "a b c"),
        ("EVAL script 1 a b", "a"),
        ("EVAL script 0 a", ""),
        ("XREADGROUP GROUP streams c streams a b > >", "a b"),
        ("SORT a BY store GET # STORE b", "a b"),
        ("XINFO STREAM a", "a"),
    ],
)
async def test_getkeys_returns_the_keys(client, words, keys):
    assert keys.encode().split() == await client("COMMAND", "GETKEYS", *words.split())


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("NONSENSE a", "Invalid command specified"),
        ("PING a", "The command has no key arguments"),
        ("SPUBLISH a b", "The command has no key arguments"),
        ("GET a b", "Invalid number of arguments specified for command"),
        ("ZUNION 3 a b", "Invalid arguments specified for command"),
        (f"ZUNION {'9' * 5000} a", "Invalid arguments specified for command"),
        ("XREAD a b c", "Invalid arguments specified for command"),
    ],
    ids=lambda text: text[:20],
)
async def test_getkeys_rejects_a_wrong_command(client, words, error):
    assert f"ERR {error}" == await client("COMMAND", "GETKEYS", *words.split())


async def test_getkeysandflags_says_how_each_key_is_used(client):
    expected = [[b"a", ["RW", "access", "delete"]], [b"b", ["OW", "update"]]]

    assert expected == await client("COMMAND", "GETKEYSANDFLAGS", "RENAME", "a", "b")


async def test_info_describes_movable_keys_and_subcommands(client):
    read, stream, unknown = await client("COMMAND", "INFO", "xread", "xinfo|stream", "get|a")

    assert [b"xread", -4, ["readonly", "movablekeys"], 0, 0, 0] == read[:6]
    assert [b"xinfo|stream", -3, ["readonly"], 2, 2, 1] == stream[:6]
    assert unknown is None


async def test_count_and_list_agree_with_command(client):
    names = [row[0] for row in await client("COMMAND")]

    assert len(names) == await client("COMMAND", "COUNT")
    assert names == [name for name in await client("COMMAND", "LIST") if b"|" not in name]
    assert [b"getset", b"mset"] == sorted(await client("COMMAND", "LIST", "FILTERBY", "PATTERN", "[GM]*SET"))
    assert isinstance(await client("COMMAND", "LIST", "FILTERBY"), Refused)


@pytest.fixture
async def real(tmp_path):
    async with redis_server(tmp_path, REDIS_7_4) as connect:
        yield await connect()


def described(rows):
    """Maps each command and subcommand to its arity, its key positions, and whether it has movable keys."""
    return {each[0]: (each[1], *each[3:6], "movablekeys" in each[2]) for row in rows for each in (row, *row[9])}


@needs_redis_7_4
async def test_all_commands_have_the_arity_and_key_positions_of_redis(client, real):
    ours, theirs = described(await client("COMMAND")), described(await real("COMMAND"))
    # Redis has this command only in its Sentinel mode.
    del ours[b"sentinel"]

    assert {name: theirs.get(name) for name in ours} == ours


@needs_redis_7_4
@pytest.mark.nightly
async def test_all_commands_have_the_keys_and_key_flags_of_redis(client, real):
    tails = {(*words[:count],) for words in map(str.split, ARGUMENTS) for count in range(1, len(words) + 1)}
    names = [name.split(b"|") for name in await client("COMMAND", "LIST")]
    different = {}
    for name in names:
        # Redis knows more subcommands, and only `Command.subcommands` lists ours.
        if len(name) == 1 and (name == [b"sentinel"] or (await real("COMMAND", "INFO", *name))[0][9]):
            continue
        asked = [("COMMAND", "GETKEYSANDFLAGS", *name, *tail) for tail in sorted(tails)]
        replies = zip(asked, await client.together(*asked), await real.together(*asked), strict=True)
        different |= {words[2:]: (ours, theirs) for words, ours, theirs in replies if ours != theirs}
    # Redis finds no key in a `PFMERGE` without sources, although that command is valid.
    different = {words: both for words, both in different.items() if (words[0], len(words)) != (b"pfmerge", 2)}

    assert len(names) > len(COMMANDS)
    assert not different, "\n".join(map(str, different.items()))
