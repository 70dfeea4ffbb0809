"""Tests the time and memory limits of Lua scripts."""

from itertools import count
from types import SimpleNamespace

import pytest

from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.protocols.redis.scripts import lua
from mufakat_server.services.protocols.redis.staging import long_runs
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import Refused


@pytest.fixture(autouse=True)
def small_limits(redis, short_long_runs):
    """Gives a script 16 MiB of memory and strings of 2 MiB."""
    set_limits(redis, command_bytes=8 << 20, value_bytes=1 << 20)


#: Potentially slow operations. `zeros` and `text` are 500 kB, and `part` is 200 kB. `row` has 2,000 numbers, and
#: `rows` has 20 copies of `part`.
EXPENSIVE = {
    "compare": "local a = zeros < zeros",
    "join": "local a = part .. i",
    "compare what is joined": "local a = part .. i == part .. i",
    "calculate": "local a = pcall(function() return text + 1 end)",
    "use as a key": "local t = {} t[part .. i] = 1",
    "tonumber": "tonumber(text, 36)",
    "string.sub": "local a = text:sub(2)",
    "string.byte": "local a = {text:byte(1, 7000)}",
    "string.upper": "text:upper()",
    "string.reverse": "text:reverse()",
    "string.rep": "('x'):rep(2e5)",
    "string.rep of nothing": "(''):rep(1e6)",
    "string.format": "('%s%s%s'):format(part, part, part)",
    "string.format('%q')": "('%q'):format(part)",
    "string.find": "part:find('y.')",
    "string.find plain": "part:find(('x'):rep(1000) .. 'y', 1, true)",
    "string.find that backtracks": "('x'):rep(1000):find('x-y')",
    "string.match": "part:match('x*y')",
    "string.gmatch": "('x'):rep(1000):gmatch('x-y')()",
    "string.gsub": "part:gsub('x', 'y')",
    "string.gsub with a table": "part:gsub('x', {x = 'y'})",
    "string.gsub of nothing": "pcall(string.gsub, part, '', part)",
    "table.concat": "table.concat(rows, '', 1, 5)",
    "table.concat of numbers": "table.concat(row)",
    "table.insert": "for j = 1, 100 do table.insert(row, 1, j) end",
    "table.remove": "for j = 1, 10 do table.remove(row, 1) end",
    "table.sort": "table.sort(row, function(a, b) return a < b end)",
    "table.sort of strings": "table.sort({zeros, zeros, zeros})",
    "unpack": "for j = 1, 100 do local a = {unpack(row)} end",
    "select": "for j = 1, 100 do select(-1, unpack(row)) end",
    "cjson.encode": "cjson.encode(part)",
    "cjson.encode with escapes": "cjson.encode(('\\n'):rep(1e5))",
    "cjson.decode": "cjson.decode('\"' .. part .. '\"')",
    "cjson.decode with escapes": "cjson.decode('\"' .. ('\\\\n'):rep(1e5) .. '\"')",
    "cmsgpack.pack": "cmsgpack.pack(part)",
    "cmsgpack.unpack": "cmsgpack.unpack(cmsgpack.pack(part))",
    "struct.pack": "struct.pack('s', part)",
    "struct.unpack": "struct.unpack('s', part .. '\\0')",
    "bit": "pcall(bit.band, text, 1)",
    "loadstring": "loadstring('x = 1 ' .. ('x = 1 '):rep(1000))",
    "redis.sha1hex": "redis.sha1hex(text)",
    "redis.call": "redis.call('set', KEYS[1], part)",
    "error": "pcall(error, text)",
    "another coroutine": "coroutine.wrap(function() local a = zeros < zeros end)()",
    "after an error of a library": "pcall(cjson.decode, '[') local a = zeros < zeros",
}

#: The C functions that scripts can call. The hook in `limits.lua` assumes that each reads a few strings at most
#: once. Any other function must report the amount of its work, like the functions in `functions.lua`.
IN_C = """
    assert error getmetatable ipairs next rawequal rawget rawset select setmetatable tonumber tostring type
    coroutine.create coroutine.running coroutine.status coroutine.yield
    math.abs math.acos math.asin math.atan math.atan2 math.ceil math.cos math.cosh math.deg math.exp math.floor
    math.fmod math.frexp math.ldexp math.log math.log10 math.mod math.modf math.pow math.rad
    math.sin math.sinh math.sqrt math.tan math.tanh
    string.byte string.len string.sub
    table.getn table.maxn table.setn
"""

#: A script that lists the C functions. It detects them by the failure of `coroutine.create`.
LIST = """
    local found = {}
    local function add(name, value)
        if type(value) == 'function' and not pcall(coroutine.create, value) then found[#found + 1] = name end
    end
    for _, name in ipairs(ARGV) do
        local is_there, value = pcall(function() return _G[name] end)
        if is_there then add(name, value) end
    end
    for _, library in ipairs(KEYS) do
        for name, value in pairs(_G[library]) do add(library .. '.' .. name, value) end
    end
    return found
"""
LIBRARIES = ("string", "table", "math", "coroutine", "redis", "bit", "cjson", "cmsgpack", "struct")

#: Maps a script that uses too much time or memory to a part of its error message.
ENDED = {
    "while true do end": "too long",
    "while true do pcall(function() while true do end end) end": "too long",
    "xpcall(error, function() while true do end end)": "too long",
    "local function f() return xpcall(f, f) end f()": "stack overflow",
    "while true do pcall(coroutine.wrap(function() while true do end end)) end": "too long",
    "local function f() while true do pcall(f) end end f()": "stack overflow",
    "while true do redis.pcall('get', 'a') end": "too long",
    "return ('x'):rep(1000000000)": "a string is too long",
    "return ('a'):rep(3000):match(('a-'):rep(30) .. 'b')": "too long",
    "local s = 'x' while true do s = s .. s end": "aborted",
    "local t = {1} for i = 1, 40 do t = {t, t} end return t": "too long",
    "local t = {} t[1] = t return t": "reached lua stack limit",
    "('a'):rep(1000):find('.-.-.-b%')": "too long",
    "('a=b&c=d '):rep(100):find('(.-)=(.-)&(.-)=(.-)#[')": "too long",
    "('^'):rep(20000):gmatch('^.-.-x')()": "too long",
    "('a'):rep(1e5):find('[' .. ('a'):rep(1e5) .. ']*b')": "too long",
    "('a'):rep(1e6):find(('a?'):rep(5e5))": "too long",
    "('a'):rep(1e5):find('(a*)%1b')": "too long",
    "('('):rep(1e6):find('%b()')": "too long",
}


@pytest.mark.long
async def test_a_script_is_bounded(client):
    """No script may prevent the node from serving other clients."""
    for text, error in ENDED.items():
        assert error in await client("EVAL", text, 0), text
        assert await client("EVAL", "return 1", 0) == 1


def set_stopwatch(redis, stopwatch_s):
    """Replaces the cheap clock of both Lua interpreters of `node1`."""
    views = local_redis(redis.cluster.hosts["node1"]).runners.views
    views.new_interpreter = lambda: lua.Interpreter(1, stopwatch_s)
    views._interpreter = views.new_interpreter()


@pytest.mark.long
async def test_the_clock_is_read_between_expensive_operations(redis, client, monkeypatch):
    """No Lua operation may block the node's other clients for long."""
    # Each read of the thread's clock advances it by one millisecond.
    clock = SimpleNamespace(thread_time=count(step=0.001).__next__)
    set_stopwatch(redis, float)
    for module in (lua, long_runs):
        monkeypatch.setattr(module, "time", clock)
    for name, operation in EXPENSIVE.items():
        text = f"""
            local zeros, text, part, row, rows = ARGV[1], ARGV[2], ARGV[3], {{}}, {{}}
            for i = 1, 2000 do row[i] = i end
            for i = 1, 20 do rows[i] = part end
            for i = 1, 100 do {operation} end
            return 'done'
        """

        told = await client("EVAL", text, 1, "a", b"\0" * 500_000, b"1" * 500_000, b"x" * 200_000)

        assert isinstance(told, Refused) and "too long" in told, name
        assert await client("EVAL", "return 1", 0) == 1


@pytest.mark.long
@pytest.mark.parametrize(
    "call",
    ["math.max(", "math.min(", "string.char(", "('%5d'):rep(300):format(", "bit.bor(", "struct.pack(('b'):rep(300),"],
)
async def test_the_clock_is_read_between_conversions_of_long_strings(redis, client, monkeypatch, call):
    reads, totals = count(), []
    # The clock stands still and counts its reads.
    monkeypatch.setattr(lua, "time", SimpleNamespace(thread_time=lambda: 0 * next(reads)))
    set_stopwatch(redis, float)
    text = f"local t = {{}} for i = 1, 300 do t[i] = ARGV[ARGV[3] + 0] end {call} unpack(t)) return 1"

    for place in (1, 1, 2):
        assert await client("EVAL", text, 0, "0", "0" * 500_000, place) == 1
        totals.append(next(reads))

    with_short, with_long = totals[1] - totals[0], totals[2] - totals[1]
    assert with_long - with_short > 250


@pytest.mark.parametrize(
    ("source", "line_end"),
    [
        ("'{}'", ""), ("'{}'", "\\\n"), ("'{}'", "\\\r\n"), ("--[[]] [[{}]]", "\n"), ("'[[' and [[{}]]", "\n"),
        ("[==[{}]==]", "]]\n"), ("ARGV[1]", ""), ("redis.call('mget', 'none', 'a')[2]", ""),
    ],
)  # fmt: skip
async def test_a_long_string_from_any_source_makes_clock_reads_frequent(redis, client, monkeypatch, source, line_end):
    reads, totals, value = count(), [], ("x" * 100 + line_end) * 2000
    monkeypatch.setattr(lua, "time", SimpleNamespace(thread_time=lambda: 0 * next(reads)))
    set_stopwatch(redis, float)
    await client("SET", "a", value)
    text = f"local s = {source.format(value)} for i = 1, 3000 do end return 1"

    # The second run allocates no memory for the string, because Lua still has it.
    for _ in range(2):
        assert await client("EVAL", text, 0, value if "ARGV" in source else "") == 1
        totals.append(next(reads))

    assert totals[1] - totals[0] > 50


async def test_conversion_of_long_strings_keeps_results_and_errors(client, monkeypatch):
    monkeypatch.setattr(lua, "TIME_MS_MAX", 1500)
    for call, expected in (
        ("math.max(1, 2, 3, 4, 5, 6, 7, s, '9')", 65),
        ("math.min(s, 2, 3, 4, 5, 6, 7, 8, '-0x10')", -16),
        ("string.char(s, s, s, 66, 66, 66, 66, 66, '67')", b"AAABBBBBC"),
        ("('%%%.3s %-3d|%q %c %.1f %s'):format(s, s, '07', s, s, '1.0')", b'%000 65 |"07" A 65.0 1.0'),
        ("math.max(1, 2, 3, 4, 5, 6, 7, s, 'x')", "user_script:1: bad argument #9 to 'max' (number expected, got"),
        ("math.min(1, nil)", "user_script:1: bad argument #2 to 'min' (number expected, got nil)"),
        ("string.char(256)", "user_script:1: bad argument #1 to 'char' (invalid value)"),
    ):
        told = await client("EVAL", f"local s = ARGV[1] return ({call})", 0, "0" * 500_000 + "65")
        assert expected in told if isinstance(expected, str) else expected == told, call


async def test_cpu_time_of_other_threads_does_not_abort_a_script(redis, client, monkeypatch):
    monkeypatch.setattr(lua, "time", SimpleNamespace(thread_time=float))
    set_stopwatch(redis, count().__next__)

    assert await client("EVAL", "for i = 1, 1000 do redis.call('get', 'a') end return 1", 0) == 1


async def test_a_quick_script_never_reads_the_slow_clock(redis, client, monkeypatch):
    monkeypatch.setattr(lua, "time", None)
    set_stopwatch(redis, count(step=1e-6).__next__)

    assert await client("EVAL", "for i = 1, 200 do redis.call('get', 'a') end return 1", 0) == 1


async def test_a_large_value_can_be_read_repeatedly(client, monkeypatch):
    monkeypatch.setattr(lua, "TIME_MS_MAX", 1000)
    await client("SET", "a", "x" * 500_000)
    command = "EVAL", "return #redis.call('get', KEYS[1])", 1, "a"

    assert [await client(*command) for _ in range(5)] == 5 * [500_000]
    assert (await client.together(["MULTI"], *5 * [command], ["EXEC"]))[-1] == 5 * [500_000]


async def test_scripts_can_call_only_the_listed_c_functions(client):
    names = [name.decode() for name in lua.LuaRuntime(encoding=None).globals()]

    found = await client("EVAL", LIST, len(LIBRARIES), *LIBRARIES, *names)

    assert sorted(name.decode() for name in found) == sorted(IN_C.split())


@pytest.mark.long
async def test_memory_and_strings_are_bounded(client, monkeypatch):
    monkeypatch.setattr(lua, "TIME_MS_MAX", 1500)
    for text, said in (
        ("local t, s = {}, ('x'):rep(3e4) for i = 1, 1000 do t[i] = s .. i end", "not enough memory"),
        ("local s = 'x' while true do s = s .. s .. s end", "MUFAKAT_CACHE_COMMAND_BYTES_MAX"),
        ("('x'):rep(1000):gsub('x', ('y'):rep(3000))", "a string is too long"),
        ("('x'):rep(1000):gsub('x', {x = ('y'):rep(3000)})", "a string is too long"),
        ("('x'):rep(2000):gsub('.+', ('%0'):rep(2000))", "a string is too long"),
        ("local t = {} for i = 1, 19 do t[i] = ('x'):rep(2e5) end table.concat(t)", "a string is too long"),
        ("local t = {} for i = 1, 20 do t[i] = ARGV[1] end return t", "its reply is too large; the limit is 8388608"),
    ):
        assert said in await client("EVAL", text, 0, b"x" * 10**6), text
        assert await client("EVAL", "return 1", 0) == 1


async def test_integer_arguments_are_truncated_to_32_bits(client):
    """No C function may receive a number that makes it overflow or loop for seconds."""
    for text, said in (
        ("unpack({}, -2 ^ 31)", "too many results to unpack"),
        ("unpack({}, 2 ^ 31)", "too many results to unpack"),
        ("unpack({}, -1, 2 ^ 31 - 1)", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, 2 ^ 32 + 2)}", [2, 3]),
        ("return (''):rep(-2 ^ 32 + 1e9)", b""),
        ("return ('ab'):rep(2 ^ 32 + 2)", b"abab"),
        ("local t = {1, 2} table.insert(t, -1, 9) return {t[-1], t[2], t[3]}", [9, 1, 2]),
        ("table.insert({}, -2 ^ 31 + 1, 9)", "aborted"),
    ):
        told = await client("EVAL", text, 0)
        assert said in told if isinstance(said, str) else said == told, text


async def test_garbage_does_not_count_as_memory(client, monkeypatch):
    monkeypatch.setattr(lua, "TIME_MS_MAX", 1500)

    assert await client("EVAL", "local s = ('x'):rep(1e6) for i = 1, 40 do local t = s .. i end return 1", 0) == 1


@pytest.mark.long
async def test_a_script_that_is_slow_to_compile_is_rejected(client):
    """The compiler searches for each name in the local variables of all enclosing functions."""
    names = ",".join(f"a{number}" for number in range(190))
    text = f"local {names} function f() " * 80 + "x = x " * 8000 + "end " * 80

    for command in (("EVAL", text, 0), ("SCRIPT", "LOAD", text)):
        assert "too long" in await client(*command)


@pytest.mark.long
async def test_one_call_in_a_script_can_use_many_large_values(redis, client):
    set_limits(redis, script_ms=1000)
    text = "redis.call('mset', 'a', ARGV[1], 'b', ARGV[1], 'c', ARGV[1]) return redis.call('mget', 'a', 'b', 'c')"

    assert await client("EVAL", text, 0, "x" * 500_000) == 3 * [b"x" * 500_000]
