"""Tests that the guards against Lua's faults do not change the results of scripts. Stock Lua is the reference."""

from itertools import product

import pytest
from lupa.lua51 import LuaRuntime

from mufakat_server.services.protocols.redis.scripts import lua

SHOW = """local function show(...)
    local texts = {}
    for place = 1, select('#', ...) do texts[place] = tostring((select(place, ...))) end
    return table.concat(texts, ' ')
end
"""
HEADERS = [
    "function t.f(a, b, ...)",
    "function t:f(a,...)",
    "function t:f(...)",
    "t.f = function(a, arg, select, ...)",
    "function --[[(]] t.f(a -- , c)\r, --[=[ ]] ) ]=] b,\n...\n)",
]
BODIES = [
    "return a, b, arg, ...",
    "return a, arg.n, arg[1]",
    "return(...), #{...}, ... and.....'x'",
    "local c = ... -- comment\n(show)() return c",
    "if a then do end elseif b then while a do end end repeat until true return...",
    "local function g(c, d, e, ...) return e, ... end local function h(...) return ... end return g(h(0, 0, ...))",
    "local function g(c, d) return d end return g(...), ...",
    r"""return '\' end ...', "\\", [==[ ]] function( ... ]==], t[ [[end]] ], 1e-1 - -.5, '""" + "\0', ...",
    "local _end, end1 = ...\nerror('here')",
    "local c = ...\nerror('in the caller', 2)",
    "local c = ... return a.x.y",
]


async def compare(client, text):
    expected = LuaRuntime(encoding=None).execute((SHOW + text).encode(), name=b"@user_script")
    assert await client("EVAL", SHOW + text, 0) == expected, text


@pytest.mark.long
async def test_rewritten_vararg_functions_keep_their_results_and_errors(client):
    for header, body, arguments in product(HEADERS, BODIES, ("", "1, 2", "1, nil, 3, 4, nil")):
        # `unpack` grows the stack, so that the missing arguments cannot harm stock Lua.
        text = f"""local t, a, b = {{unpack({{}}, 1, 500)}} {header} {body} end
            return show(pcall(function() return show(t.f({arguments})) end))"""

        await compare(client, text)


async def test_interruptible_library_functions_keep_their_results(client, monkeypatch):
    limits = lua._PARTS[b"limits"].replace(b"UNENDED_STEPS_MAX = 300000", b"UNENDED_STEPS_MAX = 3")
    assert limits != lua._PARTS[b"limits"]
    monkeypatch.setitem(lua._PARTS, b"limits", limits)
    numbers = "local t = {} for i = 1, 40 do t[i] = i end"
    for place in (*range(-1, 13), 40, 41, "'2'"):
        await compare(client, f"{numbers} return show(table.remove(t, {place})) .. show(unpack(t, -1, 42))")
        await compare(client, f"{numbers} table.insert(t, {place}, 0) return show(unpack(t, -1, 42))")
        await compare(client, f"local s = ('a'):rep(6000) .. 'b' return show(('aaaaaaaa' .. s):find(s, {place}))")
