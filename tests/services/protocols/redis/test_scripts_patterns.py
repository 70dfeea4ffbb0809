"""Tests that pattern matching in scripts gives the same results as stock Lua."""

from random import Random

import pytest

from mufakat_server.services.protocols.redis.scripts import lua

#: Lua code that runs all pattern functions on one case and returns their results as text.
DESCRIBE = r"""
    local text, pattern, from, replacement = ...
    local function collect(...) return {count = select('#', ...), ...} end
    local function describe(search, ...)
        local found = collect(pcall(search, ...))
        if not found[1] then return (tostring(found[2]):gsub('^.*:%d+: ', '')) end
        for place = 1, found.count do found[place] = type(found[place]) .. ' ' .. tostring(found[place]) end
        return table.concat(found, '|')
    end
    local function list()
        local found = {}
        for first, second in text:gmatch(pattern) do
            found[#found + 1] = tostring(first) .. ',' .. tostring(second)
        end
        return table.concat(found, ';')
    end
    return table.concat({
        describe(string.find, text, pattern, from),
        describe(string.match, text, pattern, from),
        describe(list),
        describe(string.gsub, text, pattern, replacement),
        describe(string.gsub, text, pattern, {a = 'x', b = 1, [1] = 'y', aa = false}),
        describe(string.gsub, text, pattern, function(first, second) return second end, 2),
    }, '\n')
"""
CLASSES = [
    "a", "b", ".", "%a", "%d", "%s", "%w", "%W", "%z", "%.", "-", "=", "^", "$", "]",
    "[ab]", "[^a]", "[a-c]", "[^%s]", "[]a]", "[^]]", "[a-]", "[%f%b]",
]  # fmt: skip
SIGNS = ["", "", "*", "+", "-", "?"]
BROKEN = ["[a", "%", "%f", "%b", "%bx", "(", ")", "%0", "%3"]
OTHERS = ["()", "(a)", "(.-)", "(%w*)", "(", ")", "%1", "%2", "%b()", "%bab", "%f[%a]", "%f[%z]"]


def random_pattern(random: Random) -> str:
    parts = [random.choice(CLASSES) + random.choice(SIGNS) for _ in range(random.randint(1, 4))]
    parts += random.sample(OTHERS, random.randint(0, 2))
    random.shuffle(parts)
    if random.random() < 0.1:
        parts.append(random.choice(BROKEN))
    return random.choice(["", "", "", "^"]) + "".join(parts) + random.choice(["", "", "", "$"])


@pytest.mark.long
@pytest.mark.parametrize("always_in_lua", [False, True])
@pytest.mark.parametrize("cases", [200, pytest.param(2_000, marks=pytest.mark.nightly)])
async def test_pattern_functions_return_the_same_results_as_stock_lua(client, monkeypatch, cases, always_in_lua):
    if always_in_lua:
        limits = lua._PARTS[b"limits"].replace(b"UNENDED_STEPS_MAX = 300000", b"UNENDED_STEPS_MAX = -1")
        assert limits != lua._PARTS[b"limits"]
        monkeypatch.setitem(lua._PARTS, b"limits", limits)
    original = lua.LuaRuntime(encoding=None).execute(b"return function(...) " + DESCRIBE.encode() + b" end")
    random = Random(7)
    for _ in range(cases):
        text = "".join(random.choice("aaabbc01 =-.()[]%^$\0A\n") for _ in range(random.randint(0, 12)))
        replacement = random.choice(["x", "%0%0", "<%1>", "%2", "%%", ""])
        case = text, random_pattern(random), random.randint(-5, 14), replacement

        told = await client("EVAL", f"return (function(...) {DESCRIBE} end)(unpack(ARGV))", 0, *case)

        assert told == original(*(str(each).encode() for each in case)), case


#: Maps searches with a slow worst case, but an acceptable actual cost, to their results on a long text.
ORDINARY = {
    """return ARGV[1]:match('"name":"(.-)"')""": b"Arya",
    "return {ARGV[1]:match('(.-),(.-),(.-),(.-)')}": [b'{"id":1', b'"id":1', b'"id":1', b""],
    "return (ARGV[1] .. 'xxxy'):match('x+y')": b"xxxy",
    "return #ARGV[1]:match('^.*id.*name.*$')": 70_015,
    "return ARGV[1]:match('[^,]+$')": b'"name":"Arya"}',
    "return select(2, ARGV[1]:gsub('\"id\"', '%0'))": 10_000,
}


async def test_a_search_is_not_rejected_for_its_worst_case(client, monkeypatch):
    monkeypatch.setattr(lua, "TIME_MS_MAX", 1000)

    for text, found in ORDINARY.items():
        assert await client("EVAL", text, 0, "{" + '"id":1,' * 10_000 + '"name":"Arya"}') == found, text
