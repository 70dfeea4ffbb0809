-- Implements the `cjson` library of Redis scripts, with the same results as lua-cjson 2.1.0.
--
-- It is written in Lua because a compiled codec cannot pause, and differs in numbers, escapes and invalid UTF-8.
-- `spend(steps)` reports the estimated cost of a C call to `limits.lua`. A step is about 0.1 us.

local spend, strings = ...

local error, next, select, tonumber, tostring, type = error, next, select, tonumber, tostring, type
local ceil, floor = math.ceil, math.floor
local byte, char, join, find, format, gsub, match, sub =
  string.byte, string.char, strings.join, string.find, string.format, string.gsub, string.match, string.sub

-- Searching a string up to this length is so cheap that the cost is not reported.
local FREE_BYTES = 100
-- Maximum length of a string that is unescaped in one call. Such a call cannot be interrupted.
local PIECE_BYTES = 32 * 1024
-- In input longer than this, matching a single JSON string with a pattern could take too long.
local SEARCHED_BYTES = 256 * 1024

local DEFAULTS = {
  sparse_convert = false, sparse_ratio = 2, sparse_safe = 10, encode_max_depth = 1000, decode_max_depth = 1000,
  encode_number_precision = 14, encode_keep_buffer = true, encode_invalid_numbers = false,
  decode_invalid_numbers = true,
}

-- Represents JSON null. It is equal only to itself.
local null = newproxy(true)
getmetatable(null).__tostring = function() return "userdata: (nil)" end
getmetatable(null).__metatable = false

-- Encoding. `write` recurses once per nested table, so its errors report the script's line at level `depth` + 2.

-- Matches text that needs no escapes. Classes like %c are avoided because they depend on the locale.
local PLAIN = "^[a-~ -!#-.0-[%]^-`\128-\255]*$"
local ESCAPED = '[%z\1-\31"\\/\127]'
local ESCAPES = {["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n", ["\f"] = "\\f", ["\r"] = "\\r"}
for code = 0, 127 do
  local each = char(code)
  if each == '"' or each == "\\" or each == "/" then ESCAPES[each] = "\\" .. each
  elseif find(each, ESCAPED) and not ESCAPES[each] then ESCAPES[each] = format("\\u%04x", code)
  end
end

local function escape(text)
  if #text > FREE_BYTES then spend(#text / 10) end
  if find(text, PLAIN) then return text end
  if #text > FREE_BYTES then spend(#text * 0.8) end
  return (gsub(text, ESCAPED, ESCAPES))
end

local function quoted(text)
  return '"' .. (#text <= PIECE_BYTES and escape(text) or join(strings.map(text, escape))) .. '"'
end

local NUMBER_FORMATS = {}
for digits = 1, 14 do NUMBER_FORMATS[digits] = "%." .. digits .. "g" end

local function number_text(value, settings, level)
  if value - value ~= 0 then
    local is_allowed = settings.encode_invalid_numbers
    if is_allowed == "null" then return "null" end
    if not is_allowed then error("Cannot serialise number: must not be NaN or Inf", level + 1) end
    return value ~= value and "nan" or value > 0 and "inf" or "-inf"
  end
  return format(NUMBER_FORMATS[settings.encode_number_precision], value)
end

local function scalar_text(value, kind, settings, level)
  if kind == "string" then return quoted(value)
  elseif kind == "number" then return number_text(value, settings, level + 1)
  elseif kind == "boolean" then return value and "true" or "false"
  elseif value == nil or value == null then return "null"
  end
  error("Cannot serialise " .. kind .. ": type not supported", level + 1)
end

-- Returns the length of an array with holes or unordered keys, or nil if the table is an object.
local function sparse_length(value, settings, level)
  local count, last = 0, 0
  for key in next, value do
    if type(key) ~= "number" or key < 1 or floor(key) ~= key then return nil end
    -- The C library stores the length in 32 bits, so larger numbers overflow to the minimum value.
    if key > last then last = key < 2 ^ 31 and key or -2 ^ 31 end
    count = count + 1
  end
  local ratio = settings.sparse_ratio
  if ratio > 0 and last > count * ratio and last > settings.sparse_safe then
    if settings.sparse_convert then return nil end
    error("Cannot serialise table: excessively sparse array", level + 1)
  end
  return last > 0 and last or nil
end

-- Appends the JSON of a table to `pieces`, which has `count` items, and returns the new count. `keys` caches the
-- encoded object keys.
local function write(pieces, count, value, depth, settings, keys)
  if depth > settings.encode_max_depth then
    error(format("Cannot serialise, excessive nesting (%d)", depth), depth + 2)
  end
  local length = 0
  for key in next, value do
    length = length + 1
    if key ~= length then
      length = sparse_length(value, settings, depth + 2)
      -- Copy the table, because its metatable could supply values for the holes.
      if length then
        local found = value
        value = {}
        for place, each in next, found do value[place] = each end
      end
      break
    end
  end

  count = count + 1
  if length and length > 0 then
    pieces[count] = "["
    -- `join` writes numbers with 14 digits.
    local is_plain = settings.encode_number_precision == 14
    for place = 1, length do
      local each = value[place]
      local kind = type(each)
      if kind == "table" then count = write(pieces, count, each, depth + 1, settings, keys)
      else
        count = count + 1
        if kind ~= "number" or not is_plain or each - each ~= 0 then
          each = scalar_text(each, kind, settings, depth + 2)
        end
        pieces[count] = each
      end
      count = count + 1
      pieces[count] = ","
    end
    pieces[count] = "]"
    return count
  end

  local first = count
  pieces[first] = "{"
  for key, each in next, value do
    local text = keys[key]
    if not text then
      if type(key) == "string" then text = quoted(key) .. ":"
      elseif type(key) == "number" then text = '"' .. number_text(key, settings, depth + 2) .. '":'
      else error("Cannot serialise " .. type(key) .. ": table key must be a number or string", depth + 2)
      end
      keys[key] = text
    end
    pieces[count + 1] = text
    count = count + 2
    local kind = type(each)
    if kind == "table" then count = write(pieces, count - 1, each, depth + 1, settings, keys)
    else pieces[count] = scalar_text(each, kind, settings, depth + 2)
    end
    count = count + 1
    pieces[count] = ","
  end
  if count == first then count = count + 1 end
  pieces[count] = "}"
  return count
end

-- Decoding. A reader returns the value, the separator or closing bracket after it, and the position and first byte
-- of the next token. On failure, the separator is false and the value is the error message. Readers do not raise,
-- because `error` can report the script's line only from the function that the script called.

local SPACE = "[ \n\r\t]*"
local NEXT = SPACE .. "()(.?)"
local AFTER = SPACE .. "([,%]}]?)" .. SPACE .. "()(.?)"
local PLAIN_STRING = '"([^"\\%z]*)"'
local AT_NEXT, AT_AFTER = "^" .. NEXT, "^" .. AFTER
local STRING, KEY = "^" .. PLAIN_STRING .. AFTER, "^" .. PLAIN_STRING .. SPACE .. ":" .. NEXT
local NUMBER = "^(-?%d+%.?%d*[eE]?[-+]?%d*)" .. AFTER
local TRUE, FALSE, NULL = "^true" .. AFTER, "^false" .. AFTER, "^null" .. AFTER

local BACKSLASH = byte("\\")
local UNESCAPES = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t"}
local TOKENS = {
  [""] = "T_END", ["\0"] = "T_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END", ["{"] = "T_OBJ_BEGIN",
  ["}"] = "T_OBJ_END", [","] = "T_COMMA", [":"] = "T_COLON",
}

local function utf8(code)
  if code < 2 ^ 7 then return char(code) end
  local last = code % 64
  code = (code - last) / 64
  if code < 2 ^ 5 then return char(192 + code, 128 + last) end
  local third = code % 64
  code = (code - third) / 64
  if code < 2 ^ 4 then return char(224 + code, 128 + third, 128 + last) end
  local second = code % 64
  return char(240 + (code - second) / 64, 128 + second, 128 + third, 128 + last)
end

-- Converts four hexadecimal digits to a UTF-8 character. Returns nil for half of a surrogate pair.
local function character(digits)
  local code = tonumber(digits, 16)
  if code < 0xD800 or code > 0xDFFF then return utf8(code) end
end

-- Returns the character of the Unicode escape at `at` and the position after it, or nil if the escape is invalid.
local function unicode_escape(text, at)
  local high, low = match(text, "^\\u([dD][89abAB]%x%x)\\u([dD][c-fC-F]%x%x)", at)
  if high then return utf8((tonumber(high, 16) - 0xD800) * 0x400 + tonumber(low, 16) + 0x2400), at + 12 end
  local digits = match(text, "^\\u(%x%x%x%x)", at)
  return digits and character(digits), at + 6
end

-- Unescapes a string with `gsub`. Returns nil if the slow path is needed: the string has errors, surrogates, or both
-- escaped backslashes and Unicode escapes.
local function unescape(text)
  if find(text, "%z") then return nil end
  if #text > FREE_BYTES then spend(#text / 4) end
  if not find(text, '\\[^"\\/bfnrt]') then return (gsub(text, "\\(.)", UNESCAPES)) end
  if #text > FREE_BYTES then spend(#text / 2) end
  if find(text, "\\\\", 1, true) then return nil end
  text = gsub(gsub(text, '\\(["/bfnrt])', UNESCAPES), "\\u(%x%x%x%x)", character)
  return not find(text, "\\", 1, true) and text or nil
end

-- Reads a string with escapes. Returns the string and the position after it, or nil, the error position and the
-- error.
local function escaped_string(text, at)
  -- Find the first quote with no backslash before it. This misses an end like `\\"`, which the slow path handles.
  local stop = at
  repeat stop = find(text, '"', stop + 1, true) until not stop or byte(text, stop - 1) ~= BACKSLASH
  if stop then
    local body = sub(text, at + 1, stop - 1)
    if not find(body, "\\", 1, true) and not find(body, "\0", 1, true) then return body, stop + 1 end
    local found = #body <= PIECE_BYTES and not find(body, '\\\\"', 1, true) and unescape(body)
    if found then return found, stop + 1 end
  end

  -- Slow path: decode the escapes one at a time.
  local pieces, count = {}, 0
  at = at + 1
  while true do
    local escape = strings.skip(text, '^[^"\\%z]*', at)
    local first = sub(text, escape, escape)
    pieces[count + 1] = sub(text, at, escape - 1)
    if first == '"' then return join(pieces), escape + 1 end
    if first ~= "\\" then return nil, escape, "unexpected end of string" end
    local letter = sub(text, escape + 1, escape + 1)
    local piece = UNESCAPES[letter]
    at = escape + 2
    if letter == "u" then piece, at = unicode_escape(text, escape) end
    if not piece then return nil, escape, letter == "u" and "invalid unicode escape code" or "invalid escape code" end
    count = count + 2
    pieces[count] = piece
  end
end

-- Returns the position after a number, or nil if there is no number. Like the C library, it uses `strtod` syntax.
local function number_end(text, at)
  at = match(text, "^[-+]?()", at)
  local after = match(text, "^0[xX]%x+%.?%x*()", at) or match(text, "^0[xX]%.%x+()", at)
  if after then return match(text, "^[pP][-+]?%d+()", after) or after end
  after = match(text, "^%d+%.?%d*()", at) or match(text, "^%.%d+()", at)
  if after then return match(text, "^[eE][-+]?%d+()", after) or after end
  after = match(text, "^[nN][aA][nN]()", at)
  if after then return match(text, "^%([0-9A-Za-z_]*%)()", after) or after end
  after = match(text, "^[iI][nN][fF]()", at)
  return after and match(text, "^[iI][nN][iI][tT][yY]()", after) or after
end

-- Returns the name and value of the token at `at`, and the position after it. For an invalid token, returns the
-- error as the name, and the position of the error.
local function token(text, at, settings)
  local first = sub(text, at, at)
  if TOKENS[first] then return TOKENS[first], nil, at
  elseif first == '"' then
    local value, after, problem = escaped_string(text, at)
    return problem or "T_STRING", value, after
  elseif find(text, "^true", at) then return "T_BOOLEAN", true, at + 4
  elseif find(text, "^false", at) then return "T_BOOLEAN", false, at + 5
  elseif find(text, "^null", at) then return "T_NULL", null, at + 4
  end
  local is_strict = not settings.decode_invalid_numbers
  if not find(first, is_strict and "[-0-9]" or "[-+0-9iInN]") then return "invalid token", nil, at end
  local after = number_end(text, at)
  if is_strict and (find(text, "^-?0[0-9xX]", at) or find(text, "^-[^0-9.]", at)) then after = nil end
  if after then return "T_NUMBER", tonumber(sub(text, at, after - 1)), after end
  return find(first, "%a") and "invalid token" or "invalid number", nil, at
end

-- Returns the error message for the token at `at`, or for the separator before it.
local function unexpected(text, at, separator, expected, settings)
  if separator ~= "" then
    repeat at = at - 1 until sub(text, at, at) == separator
  end
  local name, value, after = token(text, at, settings)
  if value ~= nil or TOKENS[name] then after = at end
  return format("Expected %s but found %s at character %d", expected, name, after), false
end

-- Reads a value that the patterns of the other readers do not match.
local function read_other(text, at, _, settings)
  local _, value, after = token(text, at, settings)
  if value == nil then return unexpected(text, at, "", "value", settings) end
  return value, match(text, AT_AFTER, after)
end

local READERS = {[""] = read_other}
for code = 0, 255 do READERS[char(code)] = read_other end

READERS['"'] = function(text, at, depth, settings)
  local value, separator, after, first
  if #text <= SEARCHED_BYTES then value, separator, after, first = match(text, STRING, at) end
  if value then return value, separator, after, first end
  value, after = escaped_string(text, at)
  if value then return value, match(text, AT_AFTER, after) end
  return read_other(text, at, depth, settings)
end

local function read_number(text, at, depth, settings)
  local digits, separator, after, first = match(text, NUMBER, at)
  -- A hexadecimal number matches only up to its zero, with no separator, so it falls through to `read_other`.
  if digits and separator ~= "" and settings.decode_invalid_numbers then
    local value = tonumber(digits)
    if value then return value, separator, after, first end
  end
  return read_other(text, at, depth, settings)
end
for each in string.gmatch("-0123456789", ".") do READERS[each] = read_number end

for pattern, value in next, {[TRUE] = true, [FALSE] = false, [NULL] = null} do
  READERS[sub(pattern, 2, 2)] = function(text, at, depth, settings)
    local separator, after, first = match(text, pattern, at)
    if separator then return value, separator, after, first end
    return read_other(text, at, depth, settings)
  end
end

local function too_deep(at, depth)
  return format("Found too many nested data structures (%d) at character %d", depth, at), false
end

READERS["["] = function(text, at, depth, settings)
  depth = depth + 1
  if depth > settings.decode_max_depth then return too_deep(at, depth) end
  local values, count = {}, 0
  local after, first = match(text, AT_NEXT, at + 1)
  if first == "]" then return values, match(text, AT_AFTER, after + 1) end
  local value, separator
  repeat
    value, separator, after, first = READERS[first](text, after, depth, settings)
    count = count + 1
    values[count] = value
  until separator ~= ","
  if separator == "]" then return values, match(text, AT_AFTER, after) end
  if not separator then return value, false end
  return unexpected(text, after, separator, "comma or array end", settings)
end

-- Reads a key with escapes. Returns the key, and the position and first byte of its value.
local function read_key(text, at, settings)
  local name, key, after = token(text, at, settings)
  if name ~= "T_STRING" then return unexpected(text, at, "", "object key string", settings) end
  after = match(text, AT_NEXT, after)
  if sub(text, after, after) ~= ":" then return unexpected(text, after, "", "colon", settings) end
  return key, match(text, AT_NEXT, after + 1)
end

READERS["{"] = function(text, at, depth, settings)
  depth = depth + 1
  if depth > settings.decode_max_depth then return too_deep(at, depth) end
  local values = {}
  local after, first = match(text, AT_NEXT, at + 1)
  if first == "}" then return values, match(text, AT_AFTER, after + 1) end
  local value, separator
  repeat
    local key, value_at
    if #text <= SEARCHED_BYTES or (find(text, '"', after + 1, true) or #text) - after <= SEARCHED_BYTES then
      key, value_at, first = match(text, KEY, after)
    end
    if not key then
      key, value_at, first = read_key(text, after, settings)
      if not value_at then return key, false end
    end
    value, separator, after, first = READERS[first](text, value_at, depth, settings)
    values[key] = value
  until separator ~= ","
  if separator == "}" then return values, match(text, AT_AFTER, after) end
  if not separator then return value, false end
  return unexpected(text, after, separator, "comma or object end", settings)
end

-- Settings. Each function sets the value if it gets an argument, and returns the current value.

local function check_count(name, given, allowed)
  if given > allowed then
    error(format("bad argument #%d to '%s' (found too many arguments)", allowed + 1, name), 3)
  end
end

-- Sets a 32-bit integer setting. As in the C library, a range error always names the first argument.
local function set_integer(settings, setting, name, place, value, smallest, largest)
  if value == nil then return end
  local number = type(value) == "number" and value or type(value) == "string" and tonumber(value)
  if not number then
    error(format("bad argument #%d to '%s' (number expected, got %s)", place, name, type(value)), 3)
  end
  number = ((number < 0 and ceil(number) or floor(number)) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
  if not (number >= smallest and number <= largest) then
    local range = format("expected integer between %d and %d", smallest, largest)
    error(format("bad argument #1 to '%s' (%s)", name, range), 3)
  end
  settings[setting] = number
end

local function set_choice(settings, setting, name, value, allows_null)
  if value == nil then return end
  if type(value) ~= "boolean" then
    if type(value) ~= "string" and type(value) ~= "number" then
      error(format("bad argument #1 to '%s' (string expected, got %s)", name, type(value)), 3)
    elseif value ~= "on" and value ~= "off" and not (allows_null and value == "null") then
      error(format("bad argument #1 to '%s' (invalid option '%s')", name, value), 3)
    end
    if value ~= "null" then value = value == "on" end
  end
  settings[setting] = value
end

local function new()
  local settings = {}
  local function reset()
    for name, value in next, DEFAULTS do settings[name] = value end
  end
  reset()

  local cjson = {_NAME = "cjson", _VERSION = "2.1.0", null = null}

  function cjson.encode(...)
    if select("#", ...) ~= 1 then error("bad argument #1 to 'encode' (expected 1 argument)", 2) end
    local value = ...
    if type(value) ~= "table" then return scalar_text(value, type(value), settings, 2) end
    local pieces = {}
    write(pieces, 0, value, 1, settings, {})
    return join(pieces)
  end

  function cjson.decode(...)
    local text = ...
    if select("#", ...) ~= 1 then error("bad argument #1 to 'decode' (expected 1 argument)", 2) end
    if type(text) == "number" then text = tostring(text)
    elseif type(text) ~= "string" then
      error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")", 2)
    end
    spend(#text / 10)
    local first_byte, second_byte = byte(text, 1, 2)
    if second_byte and (first_byte == 0 or second_byte == 0) then
      error("JSON parser does not support UTF-16 or UTF-32", 2)
    end
    local at, first = match(text, AT_NEXT)
    local value, separator, after, last = READERS[first](text, at, 0, settings)
    if separator and (separator ~= "" or TOKENS[last] ~= "T_END") then
      value, separator = unexpected(text, after, separator, "the end", settings)
    end
    if not separator then error(value, 2) end
    return value
  end

  function cjson.encode_sparse_array(...)
    local name, convert, ratio, safe = "encode_sparse_array", ...
    check_count(name, select("#", ...), 3)
    set_choice(settings, "sparse_convert", name, convert)
    set_integer(settings, "sparse_ratio", name, 2, ratio, 0, 2 ^ 31 - 1)
    set_integer(settings, "sparse_safe", name, 3, safe, 0, 2 ^ 31 - 1)
    return settings.sparse_convert, settings.sparse_ratio, settings.sparse_safe
  end

  for name, largest in next, {
    encode_max_depth = 2 ^ 31 - 1, decode_max_depth = 2 ^ 31 - 1, encode_number_precision = 14,
  } do
    cjson[name] = function(...)
      check_count(name, select("#", ...), 1)
      set_integer(settings, name, name, 1, (...), 1, largest)
      return settings[name]
    end
  end

  for name, allows_null in next, {
    encode_keep_buffer = false, encode_invalid_numbers = true, decode_invalid_numbers = false,
  } do
    cjson[name] = function(...)
      check_count(name, select("#", ...), 1)
      set_choice(settings, name, name, (...), allows_null)
      return settings[name]
    end
  end

  function cjson.new() return (new()) end

  return cjson, reset
end

return new()
