"""Tests the Lua libraries that scripts can use. The expected values were recorded from Redis 7.0.15."""

from pathlib import Path
from random import Random

import pytest

lua51 = pytest.importorskip("lupa.lua51")

SCRIPTS = Path(__file__).parents[4] / "services/protocols/redis/scripts"

DESCRIBE = r"""
local function text(value)
  if type(value) == "number" then return (string.gsub(string.format("%.17g", value), "-nan", "nan")) end
  if type(value) == "string" then
    return "'" .. string.gsub(value, "[^ -~]", function(each) return "\\" .. string.byte(each) end) .. "'"
  end
  if value == cjson.null then return "null" end
  if type(value) ~= "table" then return tostring(value) end
  local entries = {}
  for key, each in pairs(value) do entries[#entries + 1] = text(key) .. "=" .. text(each) end
  table.sort(entries)
  return "{" .. table.concat(entries, " ") .. "}"
end
local function collect(...) return {count = select("#", ...), ...} end
local function describe(expression)
  local is_done, values = pcall(expression)
  if not is_done then return (string.gsub(values, "^user_script:%d+:", "line:")) end
  for place = 1, values.count do values[place] = text(values[place]) end
  return table.concat(values, " ")
end
return describe(function() return collect(EXPRESSION) end)
"""

#: The prefix "line:" marks an error message that includes the script's line number.
EXPECTED = r"""
cjson.encode({1, 'a', true, cjson.null, {}, {a = 1.5}}), cjson.encode(-0) => '[1,"a",true,null,{},{"a":1.5}]' '-0'
cjson.encode({2^53, 1e14, 1/3, 99999999999999}) => '[9.007199254741e+15,1e+14,0.33333333333333,99999999999999]'
cjson.encode('a/b"c\\d\127\200\1\0\n\r\t\b\f') => '"a\/b\"c\\d\u007f\200\u0001\u0000\n\r\t\b\f"'
cjson.encode({1, nil, 3}), cjson.encode({[2^31] = 1}), cjson.encode({1, a = 2})
  => '[1,null,3]' '{"2147483648":1}' '{"1":1,"a":2}'
cjson.encode(setmetatable({1, nil, 3}, {__index = function() return 2 end})) => '[1,null,3]'
cjson.encode({[11] = 1}) => line: Cannot serialise table: excessively sparse array
cjson.encode({a = {0/0}}) => line: Cannot serialise number: must not be NaN or Inf
cjson.encode({{[{}] = 1}}) => line: Cannot serialise table: table key must be a number or string
cjson.encode({{function() end}}) => line: Cannot serialise function: type not supported
cjson.encode_max_depth(2) + #cjson.encode({{}}), cjson.encode({{{}}}) => line: Cannot serialise, excessive nesting (3)
cjson.encode_number_precision(3), cjson.encode({1/3, 12345, [1/3] = 1}) => 3 '{"1":0.333,"2":1.23e+04,"0.333":1}'
cjson.encode_invalid_numbers(true), cjson.encode({0/0, 1/0, -1/0}) => true '[nan,inf,-inf]'
cjson.encode_invalid_numbers('null'), cjson.encode({0/0, 1/0}) => 'null' '[null,null]'
cjson.encode_sparse_array(true), cjson.encode({[11] = 1}) => true '{"11":1}'
cjson.encode_max_depth(0) => line: bad argument #1 to 'encode_max_depth' (expected integer between 1 and 2147483647)
cjson.decode_max_depth(2), cjson.decode('[[[]]]') => line: Found too many nested data structures (3) at character 3
cjson.decode_invalid_numbers(false), cjson.decode('[1,01]')
  => line: Expected value but found invalid number at character 4
cjson.new().encode_max_depth(7), cjson.encode_max_depth(), tostring(cjson.null) => 7 1000 'userdata: (nil)'
cjson.decode(' {"a" : [1, -2.5e3, true, false, null], "" : "c"} ') => {''='c' 'a'={1=1 2=-2500 3=true 4=false 5=null}}
cjson.decode('"\\u0041\\u00e9\\u20ac\\ud83d\\ude00\\u0000"') => 'A\195\169\226\130\172\240\159\152\128\0'
cjson.decode('"\\\\\\"\\/\\b\\f\\n\\r\\t"'), cjson.decode('{"a\\n":1,"a\\n":2}') => '\"/\8\12\10\13\9' {'a\10'=2}
cjson.decode('["a\\\\","\\\\\\u0041","\\u005cn"]') => {1='a\' 2='\A' 3='\n'}
cjson.decode('[nan, -Infinity, 0x1F, 007, 1., 1e400]') => {1=nan 2=-inf 3=31 4=7 5=1 6=inf}
cjson.decode(12), cjson.decode('1 \0x') => 12 1
cjson.decode('') => line: Expected value but found T_END at character 1
cjson.decode('[1,]') => line: Expected value but found T_ARR_END at character 4
cjson.decode('[1 2]') => line: Expected comma or array end but found T_NUMBER at character 4
cjson.decode('[1}') => line: Expected comma or array end but found T_OBJ_END at character 3
cjson.decode('{"a" 1}') => line: Expected colon but found T_NUMBER at character 6
cjson.decode('{a:1}') => line: Expected object key string but found invalid token at character 2
cjson.decode('[-]') => line: Expected value but found invalid number at character 2
cjson.decode('["a\\x"]') => line: Expected value but found invalid escape code at character 4
cjson.decode('"\\ud83d"') => line: Expected value but found invalid unicode escape code at character 2
cjson.decode('"a\0"') => line: Expected value but found unexpected end of string at character 3
cjson.decode('1\0') => line: JSON parser does not support UTF-16 or UTF-32
cjson.decode(string.rep('[', 1001)) => line: Found too many nested data structures (1001) at character 1001
cjson.decode(nil) => line: bad argument #1 to 'decode' (string expected, got nil)
cmsgpack.pack(nil, true, 'a', cjson.null, {}, {1, 2}, {a = 1}, {1, nil, 3})
  => '\192\195\161a\192\144\146\1\2\129\161a\1\130\1\1\3\3'
cmsgpack.pack(127, 128, 255, 256, 65535, 65536) => '\127\204\128\204\255\205\1\0\205\255\255\206\0\1\0\0'
cmsgpack.pack(2^32 - 1, 2^32, 2^63 - 1024, 2^63)
  => '\206\255\255\255\255\207\0\0\0\1\0\0\0\0\207\127\255\255\255\255\255\252\0\202_\0\0\0'
cmsgpack.pack(-32, -33, -128, -129, -32768, -32769)
  => '\224\208\223\208\128\209\255\127\209\128\0\210\255\255\127\255'
cmsgpack.pack(-2^31, -2^31 - 1, -2^63) => '\210\128\0\0\0\211\255\255\255\255\127\255\255\255\211\128\0\0\0\0\0\0\0'
cmsgpack.pack(0.5, 0.1, -1/0, tonumber('nan'))
  => '\202?\0\0\0\203?\185\153\153\153\153\153\154\202\255\128\0\0\203\127\248\0\0\0\0\0\0'
cmsgpack.pack(2^-149, 2^-150, 2^128) => '\202\0\0\0\1\2036\144\0\0\0\0\0\0\203G\240\0\0\0\0\0\0'
#cmsgpack.pack({{{{{{{{{{{{{{{{{1, 2}}}}}}}}}}}}}}}}}) => 17
#cmsgpack.pack(string.rep('a', 32)), #cmsgpack.pack(string.rep('a', 65536)) => 34 65541
cmsgpack.pack() => line: bad argument #0 to 'pack' (MessagePack pack needs input.)
cmsgpack.unpack('\204\255\205\1\2\206\1\2\3\4\208\128\209\128\0') => 255 258 16909060 -128 -32768
cmsgpack.unpack('\207\255\255\255\255\255\255\255\254\211\0\0\0\1\0\0\0\0') => -2 4294967296
cmsgpack.unpack('\202\63\192\0\0\203\191\248\0\0\0\0\0\0\192\194\195\255') => 1.5 -1.5 nil false true -1
cmsgpack.unpack('\217\1a\218\0\1b\219\0\0\0\1c\220\0\1\1\221\0\0\0\1\1') => 'a' 'b' 'c' {1=1} {1=1}
cmsgpack.unpack('\222\0\1\1\2\223\0\0\0\1\1\2\147\192\1\192') => {1=2} {1=2} {2=1}
cmsgpack.unpack('\193') => line: Bad data format in input.
cmsgpack.unpack('\146\1') => line: Missing bytes in input.
cmsgpack.unpack('\129\192\1') => table index is nil
cmsgpack.unpack(string.rep('\145', 4000)) => line: stack overflow (in function mp_decode_to_lua_array)
cmsgpack.unpack_one('\1\2\3') => 1 1
cmsgpack.unpack_one('\1\2\3', 2) => -1 3
cmsgpack.unpack_one('\1\2\3', 4) => line: Start offset 4 greater than input length 3.
cmsgpack.unpack_limit('\1\2\3', 2) => 2 1 2
cmsgpack.unpack_limit('\1\2\3', 0) => 1 2 3
cmsgpack.unpack_limit('\1\2\3', -1) => line: Invalid request to unpack with offset of 0 and limit of 3.
cmsgpack.unpack_limit('\1') => line: bad argument #2 to 'unpack_limit' (number expected, got no value)
struct.pack('bBhHi', -1, 255, -2, 65534, -3), struct.pack('>hIi3', 1, 2, -3)
  => '\255\255\254\255\254\255\253\255\255\255' '\0\1\0\0\0\2\255\255\253'
struct.pack('L', 2^63), struct.pack('i9', -1) => '\0\0\0\0\0\0\0\128' '\255\255\255\255\255\255\255\255\0'
struct.pack('fd>f', 0.1, 0.1, -1.5), struct.pack('ff', 1e300, 2^-149 * 1.5)
  => '\205\204\204=\154\153\153\153\153\153\185?\191\192\0\0' '\0\0\128\127\2\0\0\0'
struct.pack('sc2c0x', 'a', 'bcd', 'ef'), struct.pack('!bi!2bi', 1, 2, 3, 4)
  => 'a\0bcef\0' '\1\0\0\0\2\0\0\0\3\0\4\0\0\0'
struct.pack('i33', 1) => line: integral size 33 is larger than limit of 32
struct.pack('z', 1) => line: bad argument #1 to 'pack' (invalid format option 'z')
struct.pack('!3b', 1) => line: alignment 3 is not a power of 2
struct.pack('bb', 1) => line: bad argument #3 to 'pack' (number expected, got nil)
struct.pack('c3', 'ab') => line: bad argument #3 to 'pack' (string too short)
struct.size('bhilfd'), struct.size('!bhilfd'), struct.size('!i3i3'), struct.size('c10xT') => 27 32 10 19
struct.size('s') => line: bad argument #1 to 'size' (option 's' has no fixed size)
struct.unpack('bBhH>hH', '\255\255\254\255\254\255\1\2\1\2') => -1 255 -2 65534 258 258 11
struct.unpack('i3I3i9', '\255\255\255\255\255\255\200\0\0\0\0\0\0\0\0') => -1 16777215 -56 16
struct.unpack('L>l', string.rep('\255', 16)) => 1.8446744073709552e+19 -1 17
struct.unpack('fd', '\0\0\192\63\0\0\0\0\0\0\240\191') => 1.5 -1 13
struct.unpack('sBc0x', 'ab\0\2cde') => 'ab' 'cd' 8
struct.unpack('!bi', '-\1--\2\0\0\0', 2) => 1 2 9
struct.unpack('i', 'abc') => line: bad argument #2 to 'unpack' (data string too short)
struct.unpack('s', 'abc') => line: unfinished string in data
struct.unpack('b', 'abc', 0) => line: bad argument #3 to 'unpack' (offset must be 1 or greater)
bit.tobit(2^31), bit.tobit(2^40 + 5), bit.tobit(-2^31 - 1), bit.tobit(2.5) => -2147483648 5 2147483647 2
bit.tobit(2^51 + 1), bit.tobit(1e300), bit.tobit(1/0) => 0 -2013235812 0
bit.band(0xdeadbeef, 0x12345678, -1), bit.bor(1, 2, 2^31), bit.bxor(-1, 5), bit.bnot(5) => 304354920 -2147483645 -6 -6
bit.lshift(-5, 35), bit.rshift(-256, 8), bit.rshift(-1, 32), bit.arshift(-256, 8) => -40 16777215 -1 -1
bit.rol(0x12345678, 12), bit.ror(1, 33), bit.rol(1, 0), bit.bswap(0x12345678) => 1164411171 -2147483648 1 2018915346
bit.tohex(1), bit.tohex(-1, 4), bit.tohex(0xdeadbeef, -8), bit.tohex(1, 0) => '00000001' 'ffff' 'DEADBEEF' ''
bit.band(1, 'x') => line: bad argument #2 to 'band' (number expected, got string)
"""
CASES = [case.split(" => ") for case in EXPECTED.strip().replace("\n  => ", " => ").splitlines()]


class Interpreter:
    """A Lua runtime with the libraries loaded."""

    def __init__(self) -> None:
        self.lua = lua51.LuaRuntime(encoding=None, unpack_returned_tuples=True)
        #: The step counts that the libraries have charged.
        self.steps: list[float] = []
        strings = self.lua.execute((SCRIPTS / "strings.lua").read_bytes(), float, float)
        for name in ("bit", "cjson", "cmsgpack", "struct"):
            text = (SCRIPTS / f"{name}.lua").read_bytes()
            library = self.lua.execute(text, self.steps.append, strings)
            if name == "cjson":
                library, self.reset = library
            self.lua.globals()[name.encode()] = library

    def __call__(self, expression: str) -> str:
        """Evaluates the expression and returns its values as text."""
        self.reset()
        script = DESCRIBE.replace("EXPRESSION", expression).encode()
        return self.lua.globals().loadstring(script, b"@user_script")().decode()


@pytest.fixture(scope="module")
def evaluate():
    return Interpreter()


def test_a_library_returns_the_same_value_as_in_redis(evaluate):
    assert {expression: evaluate(expression) for expression, _ in CASES} == dict(CASES)


def random_value(random: Random, depth: int = 0) -> str:
    """Returns a random Lua literal. Numbers have at most 14 digits, which is the precision of `cjson`."""
    kind = random.randrange(6 if depth < 4 else 3)
    if kind == 0:
        return f"{random.randrange(-(10**14), 10**14)}e{random.choice((0, 0, -7, 30))}"
    if kind == 1:
        return random.choice(("true", "false", "0", "-1"))
    if kind == 2:
        return "'" + "".join(f"\\{random.randrange(256):03}" for _ in range(random.randrange(40))) + "'"
    values = [random_value(random, depth + 1) for _ in range(random.randrange(9))]
    if kind == 3:
        values = [f"k{place} = {value}" for place, value in enumerate(values)]
    return "{" + ", ".join(values) + "}"


def test_values_survive_json_and_messagepack(evaluate):
    random = Random(7)
    for _ in range(60):
        value = random_value(random)
        assert evaluate(f"cjson.decode(cjson.encode({value}))") == evaluate(value)
        assert evaluate(f"cmsgpack.unpack(cmsgpack.pack({value}))") == evaluate(value)


@pytest.mark.long
def test_long_strings_survive_json(evaluate):
    """Long strings are escaped in chunks, so that a script can be aborted between two chunks."""
    assert (
        evaluate("""(function()
        local text = ('a"\\n\\\\b\\200'):rep(50000)
        local found = cjson.decode(cjson.encode({text, ('x'):rep(300000), ''}))
        return found[1] == text, #found[2], found[3]
    end)()""")
        == "true 300000 ''"
    )


def test_a_long_string_costs_a_tenth_of_its_length_in_steps(evaluate):
    evaluate.steps.clear()

    evaluate("struct.pack('s', cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(('a'):rep(1e5))))))")

    assert sum(evaluate.steps) == pytest.approx(5 * 1e4, rel=0.01)
