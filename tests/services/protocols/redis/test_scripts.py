"""Tests Lua scripts. The expected replies follow Redis 7."""

import asyncio
import gc
from itertools import product

import pytest

from mufakat_server.services.cache.replicated.tables.scripts import digest_of
from mufakat_server.services.protocols.redis.scripts import lua
from tests.services.protocols.redis.comparison import typed
from tests.services.protocols.redis.real_redis import redis_server
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import Refused
from tests.tiers import needs_redis

#: Maps a script to its reply. Each script gets the keys "a" and "b" and the arguments "x" and "7".
REPLIES = {
    "return {KEYS[2], ARGV[1], ARGV[2] + 1, #ARGV}": [b"b", b"x", 8, 2],
    "return {3.99, -3.99, true, false, {ok = 'fine'}, nil, 5}": [3, -3, 1, None, "fine"],
    "return 1e300": -(2**63),
    "return {tostring(2 ^ 53), tostring(3.0)}": [b"9.007199254741e+15", b"3"],
    "return redis.call('set', KEYS[1], 1 / 3)": "OK",
    "redis.call('SET', 'a', 1e20) return redis.call('get', 'a')": b"1e+20",
    "redis.call('set', 'a', 5) return redis.call('incr', 'a')": 6,
    "return {type(redis.call('get', 'none')), redis.call('set', 'a', 1).ok}": [b"boolean", b"OK"],
    "redis.call('mset', 'a', 1, 'b', 2) return redis.call('mget', 'a', 'none', 'b')": [b"1", None, b"2"],
    "return type(redis.call('time')[1])": b"string",
    "return redis.error_reply('MY error')": "MY error",
    "return redis.error_reply('boo')": "ERR boo",
    "return redis.status_reply('FINE')": "FINE",
    "return redis.sha1hex('x')": b"11f6ad8ec52a2984abaafd7c3b516503785c2072",
    "return redis.pcall('nosuch')": "ERR Unknown Redis command called from script",
    "return redis.pcall('get')": "ERR Wrong number of args calling Redis command from script",
    "return redis.pcall('get', {})": "ERR Lua redis lib command arguments must be strings or integers",
    "return redis.pcall('eval', 'return 1', 0)": "ERR This Redis command is not allowed from script",
    "redis.call('set', 'a', 'x') return redis.pcall('incr', 'a').err": b"ERR value is not an integer or out of range",
    "return cjson.encode({1, 2, {a = 1.5}, 'x/\\n\"', true, cjson.null})": b'[1,2,{"a":1.5},"x\\/\\n\\"",true,null]',
    "return cjson.decode('[null]')[1] == cjson.null": 1,
    "#!lua flags=no-writes\nreturn 5": 5,
    "return {pcall(error, 'x')}": [None, b"x"],
    "return {pcall(function() local x = ('a'):find('%') end)}": [
        None,
        b"user_script:1: malformed pattern (ends with '%')",
    ],
    "return {xpcall(function() local x = ('a'):rep() end, function(problem) return problem:sub(1, 15) end)}": [
        None,
        b"user_script:1: ",
    ],
    "return {pcall(string.find, 'a', '%')}": [None, b"malformed pattern (ends with '%')"],
    "redis.call('set', 'a', 'x') local _, e = pcall(redis.call, 'incr', 'a') return 'failed: ' .. e": (
        b"failed: ERR value is not an integer or out of range"
    ),
    "return select(2, xpcall(function() return redis.call('get') end, type))": b"table",
    "return redis.error_reply('-MY x')": "MY x",
    "return redis.error_reply(5)": "ERR wrong number or type of arguments",
    "return coroutine.wrap(function() coroutine.yield(7) end)()": 7,
    "return loadstring('return KEYS[1]')()": b"a",
    "return {pcall(coroutine.resume, coroutine.create(function() redis.call('get') end))}": [
        1,
        None,
        "ERR Wrong number of args calling Redis command from script",
    ],
    "redis.setresp(3) return tostring(redis.call('get', 'none'))": b"nil",
    "redis.setresp(2) redis.call('set', 'b', 2) return redis.call('mget', 'a', 'b')": [None, b"2"],
    "redis.setresp(3) redis.call('hset', 'a', 'f', 'v') return redis.call('hgetall', 'a').map.f": b"v",
    "return {redis.REDIS_VERSION_NUM, redis.call('info', 'server'):match('version:(%S+)')}": [0x070400, b"7.4.0"],
    "return {load(('return KEYS[1]'):gmatch('.'))(), type(gcinfo())}": [b"a", b"number"],
    "return {{double = 1.5}, {map = {a = 1}}, {set = {a = true}}, {big_number = '12'}}": [
        b"1.5",
        [b"a", 1],
        [b"a"],
        b"12",
    ],
    "return redis.call('ping').ok .. redis.call('echo', 'x') .. redis.REDIS_VERSION": b"PONGx7.4.0",
    "local names = {} for name in pairs(bit) do names[#names + 1] = name end return #names > 5": 1,
    "return bit.band(7, 3) + cmsgpack.unpack(cmsgpack.pack(1)) + struct.unpack('>I2', struct.pack('>I2', 5))": 9,
    "return {('a,b'):match('(%w),(%w)')}": [b"a", b"b"],
    "return {('2026-01-02T03:04:05'):match('(%d+)-(%d+)-(%d+)T(%d+):(%d+):(%d+)')}": [
        b"2026",
        b"01",
        b"02",
        b"03",
        b"04",
        b"05",
    ],
    "return #(' x '):rep(300):gsub('^%s*(.-)%s*$', '%1')": 898,
    "return #('a=1&'):rep(300):gsub('(%w+)=(%w+)&', '%2')": 300,
    "local t = {3, 1, 2} table.sort(t) return t": [1, 2, 3],
}

#: Maps a failing script to the start of its error message.
REFUSALS = {
    "return redis.call('json.get', 'seen')": "ERR Unknown Redis command called from script. The JSON module",
    "return redis.call('nosuch')": "ERR Unknown Redis command called from script",
    "return 1 +": "ERR Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'",
    "local x = nil; return x.y": "ERR user_script:1: attempt to index local 'x' (a nil value)",
    "error('boo')": "ERR user_script:1: boo",
    "error({err = 'MY boo'})": "MY boo",
    "return foo": "ERR user_script:1: Script attempted to access nonexistent global variable 'foo'",
    "foo = 1": "ERR user_script:1: Attempt to modify a readonly table",
    "string.x = 1": "ERR user_script:1: Attempt to modify a readonly table",
    "redis.setresp(4)": "ERR RESP version must be 2 or 3.",
    "x()": "ERR user_script:1: Script attempted to access nonexistent global variable 'x' script: ",
}


async def test_a_script_replies_like_in_redis(client):
    for text, reply in REPLIES.items():
        assert await client("EVAL", text, 2, "a", "b", "x", "7") == reply, text
        await client("FLUSHALL")


@pytest.mark.long
@needs_redis
async def test_setresp_selects_the_same_reply_types_as_in_redis(client, tmp_path):
    commands = (
        "flushall, set a 1, hset h f v, sadd s m, zadd z 1.5 m inf n, xadd x 1-1 f v, get none, mget a none a, "
        "hgetall h, hgetall none, smembers s, sismember s m, zscore z m, zscore z n, zrange z 0 -1 withscores, "
        "zpopmin z, lpop none 2, xread streams x 0, xrange x - +, hrandfield h 1 withvalues"
    )
    results = ("reply", "{type(reply), true, false}", "type(reply) == 'table' and next(reply)")
    async with redis_server(tmp_path) as connect:
        real = await connect()
        for outer, inner, result, command in product((2, 3), (2, 3), results, commands.split(", ")):
            text = f"redis.setresp({inner}) local reply = redis.pcall(unpack(ARGV)) return {result}"
            both = ("HELLO", outer), ("EVAL", text, 0, *command.split())

            assert typed((await client.together(*both))[1]) == typed((await real.together(*both))[1]), both


async def test_a_failing_script_returns_an_error_and_changes_no_data(client):
    for text, error in REFUSALS.items():
        said = await client("EVAL", f"redis.call('set', 'a', 1) {text}", 0)

        assert isinstance(said, Refused) and said.startswith(error), (text, said)
        assert await client("EXISTS", "a") == 0, text


async def test_a_script_cannot_leave_the_sandbox(client):
    for name in ("python", "os", "io", "debug", "package", "require", "getfenv", "setfenv", "newproxy"):
        assert f"nonexistent global variable '{name}'" in await client("EVAL", f"return {name}", 0)
    loading = "local _, f = pcall(loadstring, 'return type(os)') return f()"
    assert "nonexistent global variable 'os'" in await client("EVAL", loading, 0)
    assert "bytecode is not allowed" in await client("EVAL", b"\x1bLua", 0)


async def test_a_caught_error_keeps_the_other_changes_of_the_script(redis, client):
    set_limits(redis, value_bytes=2**20)
    text = "redis.call('set', 'a', 1) redis.pcall('mset', 'a', 2, 'b', ARGV[1]) return redis.call('get', 'a')"

    assert await client("EVAL", text, 0, "x" * (2**20 + 1)) == b"1"
    assert await client("EXISTS", "b") == 0


async def test_a_script_that_one_node_has_loaded_is_known_to_all(client, other):
    digest = await client("SCRIPT", "LOAD", "return 42")
    assert await client("EVAL", "", 0) is None, "an empty script must not remove the loaded scripts"

    assert await client("EVALSHA", digest, 0) == 42
    assert await other("EVALSHA", digest, 0) == 42
    assert await other("SCRIPT", "EXISTS", digest, "x") == [1, 0]
    assert await other("SCRIPT", "FLUSH") == "OK"
    assert await client("SCRIPT", "EXISTS", digest) == [0]
    assert await client("EVALSHA", digest, 0) == "NOSCRIPT No matching script. Please use EVAL."
    assert (await client("SCRIPT", "LOAD", "return 1 +")).startswith("ERR Error compiling script")


async def test_a_rejected_script_is_not_stored_but_a_failed_script_is(client, other):
    for text, keys_count, stored in (
        (b"return 1 +", 0, 0),
        (b" " * (lua.TEXT_BYTES_MAX + 1), 0, 0),
        (b"#!js\n", 0, 0),
        (b"return 1", 5, 0),
        (b"error('x')", 0, 1),
    ):
        assert isinstance(await client("EVAL", text, keys_count), Refused)
        assert await other("SCRIPT", "EXISTS", digest_of(text)) == [stored], text[:20]


async def test_read_only_scripts_cannot_write(client):
    await client("SET", "a", 1)

    assert await client("EVAL_RO", "return redis.call('get', 'a')", 0) == b"1"
    assert (await client("EVAL_RO", "return redis.call('del', 'a')", 0)).startswith("ERR Write commands")
    assert await client("GET", "a") == b"1"


async def test_scripts_of_one_transaction_share_one_time_limit(client, short_long_runs):
    """MULTI must not multiply the time for which scripts can block a node."""
    for text in ("for i = 1, 100000 do end", "while true do end"):
        replies = await client.together(["MULTI"], ["GET", "a"], *[["EVAL", text, 0]] * 60, ["EXEC"])

        assert replies[-1][0] is None
        assert "too long in total" in replies[-1][-1]


@pytest.mark.long
async def test_an_interpreter_that_is_replaced_is_freed_at_once(client, short_long_runs):
    """The memory must be freed without Python's garbage collector, which rarely visits old objects."""
    gc.disable()
    # This empties the youngest generation, which then has only the objects of this test.
    gc.collect(0)
    try:
        for text in ("return 1", "while true do end", "error('x')", "local s = 'x' while true do s = s .. s end"):
            await client("EVAL", text, 0)
        assert sum(type(each).__name__ == "LuaRuntime" for each in gc.get_objects(0)) <= 1
    finally:
        gc.enable()


async def test_the_keys_and_flags_of_a_script_are_checked(client):
    for arguments, error in (
        (("return 1", "x"), "ERR value is not an integer or out of range"),
        (("return 1", -1), "ERR Number of keys can't be negative"),
        (("return 1", 2, "a"), "ERR Number of keys can't be greater than number of args"),
        (("#!lua flags=no-writes\nreturn redis.call('set', 'a', 1)", 0), "ERR Write commands are not allowed from"),
        (("#!lua flags=bad\nreturn 1", 0), "ERR Unexpected flag in script shebang: bad"),
        (("#!lua name=x\nreturn 1", 0), "ERR Unknown lua shebang option: name=x"),
        (("#!js\nreturn 1", 0), "ERR Unexpected engine in script shebang: #!js"),
        (("#!lua", 0), "ERR Invalid script shebang"),
    ):
        assert (await client("EVAL", *arguments)).startswith(error)
    assert await client("EXISTS", "a") == 0


async def test_a_script_leaves_no_state_for_the_next_script(client):
    """All scripts run in one interpreter, so they must be isolated from each other."""
    for text in (
        "rawset(_G, 'left', 1)",
        "rawset(string, 'left', 1)",
        "table.insert(math, 1)",
        "KEYS.left = 1",
        "pcall(loadstring, 'left = 1')",
        "local _, t = pairs(string) t.left = 1",
        "getmetatable(_G)",
        "cjson.encode_sparse_array(true)",
        "setmetatable(string, {})",
    ):
        await client("EVAL", text, 0)

    assert await client("EVAL", "return {rawget(_G, 'left'), string.left, math[1], KEYS.left}", 0) == []
    assert "excessively sparse" in await client("EVAL", "return cjson.encode({[1000] = 1})", 0)


async def test_scripts_of_different_clients_have_separate_limits(redis, short_long_runs):
    clients = [await redis.connect() for _ in range(20)]

    told = await asyncio.gather(
        clients[0]("EVAL", "while true do end", 0), *(client("EVAL", "return 1", 0) for client in clients[1:])
    )

    assert "too long" in told[0]
    assert [1] * 19 == told[1:]


async def test_a_lagging_node_finds_a_loaded_script(redis, client, other):
    """A client may load a script on one node and immediately run it on another node."""
    node, missed = redis.cluster.replica("node2"), []
    carry_out, node.carry_out = node.carry_out, lambda *entry: missed.append(entry) or {}
    digest = await client("SCRIPT", "LOAD", "return 1")
    node.carry_out = carry_out

    async def catch_up(deadline_ms):
        for entry in missed:
            node.carry_out(*entry)

    node.read_index = catch_up
    assert await other("EVALSHA", digest, 0) == 1


async def test_a_command_gets_the_shortest_text_of_a_number_as_in_redis_7_4(client):
    texts = {
        "0.1": b"0.1",
        "1 / 3": b"0.3333333333333333",
        "1e-5": b"0.00001",
        "1.5e-7": b"1.5e-7",
        "-7": b"-7",
        "-tonumber('0')": b"0",
        "2 ^ 53 - 1": b"9007199254740991",
        "1e17": b"100000000000000000",
        "2 ^ 62": b"4611686018427387904",
        "-2 ^ 63": b"-9223372036854776000",
        "1e100": b"1e+100",
        "-1 / 0": b"-inf",
    }

    found = {number: await client("EVAL", f"return redis.call('echo', {number})", 0) for number in texts}

    assert found == texts


async def test_random_numbers_differ_between_runs(client):
    drawn = {await client("EVAL", "return math.random(1000000)", 0) for _ in range(5)}

    assert len(drawn) == 5
