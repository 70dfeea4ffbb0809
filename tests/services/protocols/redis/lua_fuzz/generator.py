"""Generates Lua scripts that stress the interpreter's stack, parser, garbage collector and memory limit.

The generator expands a grammar. It replaces each `<name>` with a random alternative of the rule `name`.
"""

import re
from random import Random

#: Below this depth, a block contains no further blocks.
DEPTH_MAX = 4

PRELUDE = """local a, b, t = 1, 'text', {3, 1, 2}
local function garbage() local s = ('g'):rep(3e4) for i = 1, 40 do s:sub(i) end end
"""
LIBRARIES = {
    "": "assert collectgarbage error getmetatable ipairs load loadstring next pairs pcall rawequal rawget rawset"
    " select setmetatable tonumber tostring type unpack xpcall",
    "string.": "byte char find format gmatch gsub len lower match rep reverse sub",
    "table.": "concat foreach foreachi getn insert maxn remove sort",
    "math.": "floor fmod frexp ldexp max random randomseed",
    "coroutine.": "create resume running status wrap yield",
    "redis.": "call error_reply pcall setresp sha1hex status_reply",
    "cjson.": "decode decode_max_depth encode encode_max_depth encode_number_precision encode_sparse_array new",
    "cmsgpack.": "pack unpack unpack_limit unpack_one",
    "struct.": "pack size unpack",
    "bit.": "arshift band bswap rol tohex",
}
RULES = {
    "function": [prefix + name for prefix, names in LIBRARIES.items() for name in names.split()],
    "count": ["0", "1", "2", "7", "40", "97", "198", "250", "1000", "7990"],
    "number": ["<count>", "<count>", "-1", "0.5", "2^31-1", "2^31", "-2^31", "2^32+1", "2^63", "-2^63", "1/0", "0/0"],
    "word": [
        "''", "'x'", "'a\\0b'", "'\\r\\n'", "'(.-)%1'", "'%b()'", "'%f[%w]'", "'a?'", "'('", "'['", "'%99.99f%q%s'",
        "'>I8c0'", "'i2147483648'", "'{\"a\":'", "'\\145'", "'\\221\\255\\255\\255\\255'", "'\\27Lua'", "'[=='",
    ],
    "string": ["<word>", "<word>", "(<word>):rep(<count>)"],
    "event": ["__index", "__newindex", "__call", "__concat", "__tostring", "__lt", "__eq", "__add", "__gc"],
    "field": ["err", "ok", "map", "set", "double", "big_number", "verbatim_string", "[t]", "[true]"],
    "value": [
        "a", "b", "t", "nil", "false", "_G", "KEYS", "cjson.null", "<number>", "<number>", "<string>", "<string>",
        "<function>", "{<value>, <value>}", "{<field> = <value>}", "{<field> = {<field> = <value>}}",
        "setmetatable({}, {<event> = <value>})", "setmetatable({}, {<event> = function() return <value> end})",
    ],
    "arguments": [
        "", "<value>", "<value>, <value>", "<string>, <string>, <value>", "t, <number>, <number>",
        "<string>, <number>, <number>", "<number>, <number>", "unpack(t, 1, <count>)", "...",
    ],
    "callback": [
        "function(...) <block> return <value> end",
        "function(<names>, ...) <block> return ... end",
        "function(...) <block> local <names> = ... return <arguments> end",
    ],
    "command": ["'get'", "'set'", "'mget'", "'hset'", "'hgetall'", "'sadd'", "'smembers'", "'zincrby'", "'rpush'"],
    "source": ["'('", "'{'", "'do '", "'a,'", "'a..'", "'a=1 '", "'function f(a,b,...) '", "'not '", "<word>"],
    "simple": [
        *8 * ["a, b = select(2, pcall(function(...) return <function>(<arguments>) end))"],
        "a = <value>", "t[#t + 1] = <value>", "garbage()", "pcall(error, <value>, <number>)",
        "if coroutine.running() then a = coroutine.yield(<arguments>) end",
        "b = redis.pcall(<command>, 'k', <value>, <value>)", "redis.setresp(3) a = redis.pcall(<command>, 'k')",
        "for i = 1, <count> do t = {t} end", "setmetatable(t, {__mode = 'kv'})",
        "a = loadstring((<source>):rep(<count>), <string>)",
    ],
    "nested": [
        "pcall(<callback>, <value>)", "xpcall(<callback>, <callback>)", "a = (<callback>)(<arguments>)",
        "xpcall(function() error(<value>) end, <callback>)", "for i = 1, 3 do <block> end",
        "local function f(n, ...) if n > 0 then f(n - 1) else <block> end end f(<count>)",
        "local function f(n, ...) if n > 0 then pcall(f, n - 1) else <block> end end f(<depth>)",
        "local function f(n, ...) if n > 0 then coroutine.wrap(f)(n - 1) else <block> end end f(<depth>)",
        "local function g(<names>, ...) return ... end local function f(n) g() if n > 0 then f(n - 1) end end f(99)",
        "local c = coroutine.create(<callback>) for i = 1, 3 do b = {coroutine.resume(c, <value>)} end",
        "a = coroutine.wrap(<callback>) b = a(<arguments>)",
        "pcall(string.gsub, 'ab', '.', <callback>)", "pcall(table.sort, {a, b, t}, <callback>)",
        "pcall(table.foreach, t, <callback>)",
        "local f, n = <callback>, 0 a = load(function() n = n + 1 f() return n < 3 and <source> or nil end)",
        "local m = {<event> = <callback>} local x, y = setmetatable({}, m), setmetatable({}, m) a = x <use>",
        "pcall(loadstring(<quoted>, <string>), a, b, t, garbage)",
    ],
    "use": [
        "for _, f in ipairs({function() return x.y end, function() x.y = 1 end, x, function() return x .. y end,"
        " tostring, function() return x == y, x < y end, function() return x + 1 end}) do pcall(f, x) end"
    ],
    # These statements are slow, so few scripts have them.
    "heavy": [
        "local s = ('m'):rep(5e4) while collectgarbage('count') < 16000 do KEYS[#KEYS + 1] = s:sub(#KEYS) end"
        " for i = 1, 1000 do KEYS[-i] = {s:sub(i, 9000), a, b} <block> end",
        "for i = 1, 300 do t[i] = coroutine.wrap(function() coroutine.yield() end) t[i](unpack(t, 1, 7000)) end",
        "for i = 1, 30 do coroutine.wrap(function() type(('g'):sub(1), #{unpack(t, 1, <count>)}) garbage()"
        " local <names> = 1 end)() end",
        "local function f(...) <simple> f(1, ...) end pcall(f)",
        "while true do <block> end",
        "t = {<sparse>} <block>",
    ],
    "sparse": [", ".join(f"[2^{power}] = 1" for power in range(30))],
    "ending": ["return <value>", "return {a, b}", "return t", "return a", "error(<value>)"],
}  # fmt: skip


def generate(seed: int) -> str:
    return f"-- seed {seed}\n{PRELUDE}{_expand(Random(seed), '<block> <block> <ending>', 0)}"


def _expand(random: Random, template: str, depth: int) -> str:
    return re.sub(r"<(\w+)>", lambda found: _choose(random, found[1], depth), template)


def _choose(random: Random, rule: str, depth: int) -> str:
    if rule == "names":
        return ",".join(f"p{number}" for number in range(random.randint(1, random.choice((8, 180)))))
    if rule == "depth":
        # Lua allows 200 nested C calls.
        return str(random.randint(0, random.choice((5, 5, 200))))
    if rule == "quoted":
        level = "=" * (depth + 2)
        return f"[{level}[local a, b, t, garbage = ... {_choose(random, 'block', depth)}]{level}]"
    if rule == "block":
        weights = (150, 150, 1) if depth < DEPTH_MAX else (1, 0, 0)
        kinds = random.choices(("simple", "nested", "heavy"), weights, k=random.randint(1, 2))
        return "".join(f"do {_choose(random, kind, depth + 1)} end\n" for kind in kinds)
    return _expand(random, random.choice(RULES[rule]), depth)
