"""Tests that no Lua script ends or hangs its process. The scripts run in a child process."""

import pytest

from tests.services.protocols.redis.lua_fuzz.generator import generate
from tests.services.protocols.redis.lua_fuzz.process import Crash, run_in_child

pytestmark = pytest.mark.long

NAMES = ",".join(f"p{number}" for number in range(190))
VARARGS = f"""
    local function f({NAMES}, --[[ comment ]] ...) return ... end
    local function deeper(n) f() if n > 0 then deeper(n - 1) end return 1 end
    return deeper(2000)
"""
#: A table with 30 entries whose length is 2^29.
SPARSE = "{" + ", ".join(f"[2^{power}] = 1" for power in range(30)) + "}"
#: `tostring` of this value returns a table, and concatenating that table never ends.
NO_TEXT = """setmetatable({}, {__tostring = function()
    return setmetatable({}, {__concat = function() while true do end end})
end})"""

#: Maps the name of a fault to a script and a part of its reply.
FAULTS = {
    "missing arguments": (VARARGS, ":1"),
    "missing arguments in loadstring": (f"return loadstring([=[{VARARGS}]=])()", ":1"),
    "zero bytes as dots": (VARARGS.replace("...", ".\0\0"), "zero byte"),
    "collection while registers are unused": (
        f"""local abs = math.abs
        for i = 1, 3000 do
            coroutine.wrap(function()
                for _ = 1, 50 + i % 23 do end
                {"abs(" * 15} 1 {")" * 15}
                local {NAMES}
                return {{{"0.1," * 50}}}
            end)()
        end
        return 1""",
        ":1",
    ),
    "collection in the parser": (
        """local name, kept = ('n'):rep(9e5) .. '\\0', {}
        for i = 1, 12 do kept[i] = loadstring('', name:sub(i)) end
        for i = 1, 60 do name:sub(1, 1e5 + i) end
        return 1""",
        ":1",
    ),
    "no memory for the arguments of a coroutine": (
        """local all = {}
        for i = 1, 5000 do all[i] = coroutine.create(function() coroutine.yield() end) end
        local function start(...) for i = 1, #all do coroutine.resume(all[i], ...) end end
        start(unpack({}, 1, 7000))""",
        "not enough memory",
    ),
    "many copies of one argument": (
        "local t, s = {}, ('x'):rep(1e6) for i = 1, 700 do t[i] = s end redis.call('del', unpack(t))",
        "a command is too large",
    ),
    "an object as an error text": (f"error({{err = {NO_TEXT}}})", "-table script"),
    "an object for Python": (f"return #redis.sha1hex({NO_TEXT})", ":40"),
    "an array as the key of a map": ("return {map = {[{}] = 1}}", "%1\r\n*0\r\n:1"),
    "smallest index": ("return {unpack({1}, -2^31, -2^31)}", "*0"),
    "smallest width": ("return #bit.tohex(1, -2^31)", ":8"),
    "line break in an error": ("return redis.error_reply('A b\\r\\n+OK')", "-A b +OK"),
    "invalid seed": ("math.randomseed(0/0) return math.random(1)", ":1"),
}
#: Each script would spend many seconds in one C function.
STALLS = [
    f"table.insert({SPARSE}, 1, 1)",
    f"table.remove({SPARSE}, 1)",
    f"table.sort({SPARSE}, type)",
    "local s = ('a'):rep(2^20) return s:find(s:sub(2^19) .. 'b', 1, true)",
]


def test_the_known_faults_of_lua_end_no_process():
    replies = run_in_child([text for text, _ in FAULTS.values()], time_ms=3000)

    for (name, (_, expected)), reply in zip(FAULTS.items(), replies, strict=True):
        assert expected in reply, name


def test_long_library_calls_are_interrupted():
    for text, reply in zip(STALLS, run_in_child(STALLS), strict=True):
        assert "too long" in reply, text


def test_the_memory_of_finished_scripts_does_not_accumulate():
    fill = "local s = ('x'):rep(1e5) for i = 1, 100 do KEYS[i] = s:sub({} + i) end return collectgarbage('count')"

    replies = run_in_child([fill.format(100 * number) for number in range(8)], time_ms=3000)

    assert max(int(reply[1:]) for reply in replies) < 32 * 1024


def test_generated_scripts_end_no_process():
    replies = run_in_child([generate(seed) for seed in range(500)])

    assert not [reply for reply in replies if "Error compiling" in reply]
    assert sum(not reply.startswith("-") for reply in replies) > 200


def test_generated_scripts_find_the_stack_overflow_if_its_guard_is_off():
    bug = "MISSING_ARGUMENTS_MAX = 1", "MISSING_ARGUMENTS_MAX = 250"

    with pytest.raises(Crash, match=r"exit status -\d"):
        run_in_child([generate(seed) for seed in range(500)], bug=bug)
