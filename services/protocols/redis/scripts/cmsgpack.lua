-- Implements the `cmsgpack` library of Redis scripts, with the same results as lua-cmsgpack 0.4.0.
--
-- As in the original, the MessagePack types bin and ext are errors. `spend(steps)` reports the estimated cost of a C
-- call to `limits.lua`.

local spend, strings = ...

local error, next, select, tonumber, tostring, type, unpack = error, next, select, tonumber, tostring, type, unpack
local ceil, floor, frexp, huge, ldexp, max = math.ceil, math.floor, math.frexp, math.huge, math.ldexp, math.max
local byte, char, join, find, format, sub =
  string.byte, string.char, strings.join, string.find, string.format, string.sub

-- Deeper tables are packed as nil.
local PACKED_DEPTH_MAX = 16
-- Stack size of a C function in Lua 5.1. It limits the number of arguments and results, and the depth of tables.
local SLOTS_MAX = 8000
-- Copying a string up to this length is so cheap that the cost is not reported.
local FREE_BYTES = 100

-- Positive NaN. The sign of 0 / 0 depends on the processor.
local NAN = 0 / 0
if find(format("%f", NAN), "-", 1, true) then NAN = -NAN end

-- Packing

local function two_bytes(value) return char(floor(value / 256), value % 256) end

local function four_bytes(value)
  return char(floor(value / 2 ^ 24), floor(value / 2 ^ 16) % 256, floor(value / 256) % 256, value % 256)
end

local function eight_bytes(value) return four_bytes(floor(value / 2 ^ 32) % 2 ^ 32) .. four_bytes(value % 2 ^ 32) end

-- Packs a number as a float if that is exact, otherwise as a double. IEEE 754 has one sign bit, an exponent to which
-- `bias` is added, and a fraction of `fraction_bits` bits.
local function float_bytes(value)
  local sign = 0
  -- Only formatting reveals the sign of NaN.
  if value < 0 or value ~= value and find(format("%f", value), "-", 1, true) then sign, value = 2 ^ 31, -value end
  if value ~= value then return "\203" .. four_bytes(sign + 2047.5 * 2 ^ 20) .. "\0\0\0\0" end
  if value == huge then return "\202" .. four_bytes(sign + 255 * 2 ^ 23) end
  local _, power = frexp(value)
  local is_float = power <= 128 and ldexp(value, 24 - max(power, -125)) % 1 == 0
  local fraction_bits, bias = 52, 1023
  if is_float then fraction_bits, bias = 23, 127 end
  power = max(power, 2 - bias)
  local fraction = ldexp(value, fraction_bits + 1 - power)
  local exponent = power + bias - 2 + floor(fraction / 2 ^ fraction_bits)
  fraction = fraction % 2 ^ fraction_bits
  if is_float then return "\202" .. four_bytes(sign + exponent * 2 ^ 23 + fraction) end
  return "\203" .. four_bytes(sign + exponent * 2 ^ 20 + floor(fraction / 2 ^ 32)) .. four_bytes(fraction % 2 ^ 32)
end

local function number_bytes(value)
  if value % 1 ~= 0 or value < -2 ^ 63 or value >= 2 ^ 63 then return float_bytes(value)
  elseif value >= 0 then
    if value < 2 ^ 7 then return char(value)
    elseif value < 2 ^ 8 then return char(204, value)
    elseif value < 2 ^ 16 then return "\205" .. two_bytes(value)
    elseif value < 2 ^ 32 then return "\206" .. four_bytes(value)
    end
    return "\207" .. eight_bytes(value)
  elseif value >= -2 ^ 5 then return char(value + 2 ^ 8)
  elseif value >= -2 ^ 7 then return char(208, value + 2 ^ 8)
  elseif value >= -2 ^ 15 then return "\209" .. two_bytes(value + 2 ^ 16)
  elseif value >= -2 ^ 31 then return "\210" .. four_bytes(value + 2 ^ 32)
  end
  return "\211" .. eight_bytes(value)
end

local function text_head(size)
  if size < 2 ^ 5 then return char(160 + size)
  elseif size < 2 ^ 8 then return char(217, size)
  elseif size < 2 ^ 16 then return "\218" .. two_bytes(size)
  end
  return "\219" .. four_bytes(size)
end

local function table_head(size, is_array)
  if size < 2 ^ 4 then return char((is_array and 144 or 128) + size)
  elseif size < 2 ^ 16 then return (is_array and "\220" or "\222") .. two_bytes(size)
  end
  return (is_array and "\221" or "\223") .. four_bytes(size)
end

-- Returns the number of entries, and whether the table is an array without holes.
local function measure(value)
  local count, last, is_array = 0, 0, true
  for key in next, value do
    count = count + 1
    if is_array and key ~= count then
      is_array = type(key) == "number" and key > 0 and floor(key) == key
      if is_array and key > last then last = key end
    end
  end
  return count, is_array and last <= count
end

-- Appends the packed value to `pieces`, which has `count` items, and returns the new count.
local function write(pieces, count, value, depth)
  local kind = type(value)
  count = count + 1
  if kind == "string" then
    local size = #value
    if size > FREE_BYTES then spend(size / 10) end
    pieces[count] = text_head(size)
    count = count + 1
    pieces[count] = value
  elseif kind == "number" then pieces[count] = number_bytes(value)
  elseif kind == "boolean" then pieces[count] = value and "\195" or "\194"
  elseif kind == "table" and depth < PACKED_DEPTH_MAX then
    local size, is_array = measure(value)
    pieces[count] = table_head(size, is_array)
    if is_array then
      for place = 1, size do count = write(pieces, count, value[place], depth + 1) end
    else
      for key, each in next, value do
        count = write(pieces, write(pieces, count, key, depth + 1), each, depth + 1)
      end
    end
  else pieces[count] = "\192"
  end
  return count
end

-- Unpacking. A reader returns the value and the position after it. On failure, the position is false and the value
-- is the error message. Readers do not raise, because `error` can report the script's line only from the function
-- that the script called.

-- For each type byte, the number of following bytes that hold the number or the size of the value.
local HEAD_SIZES = {
  [192] = 0, [194] = 0, [195] = 0, [202] = 4, [203] = 8, [204] = 1, [205] = 2, [206] = 4, [207] = 8, [208] = 1,
  [209] = 2, [210] = 4, [211] = 8, [217] = 1, [218] = 2, [219] = 4, [220] = 2, [221] = 4, [222] = 2, [223] = 4,
}

local function read_unsigned(text, at, size)
  if size == 1 then return byte(text, at) end
  local first, second, third, fourth = byte(text, at, at + size - 1)
  if size == 2 then return first * 256 + second end
  return first * 2 ^ 24 + second * 2 ^ 16 + third * 256 + fourth
end

local function read_signed(text, at, size)
  if size == 8 then return read_signed(text, at, 4) * 2 ^ 32 + read_unsigned(text, at + 4, 4) end
  local number = read_unsigned(text, at, size)
  return number < 2 ^ (size * 8 - 1) and number or number - 2 ^ (size * 8)
end

local function read_float(text, at, size)
  local fraction_bits, bias = 23, 127
  local first = read_unsigned(text, at, 4)
  local exponent, fraction = floor(first / 2 ^ 23) % 2 ^ 8, first % 2 ^ 23
  if size == 8 then
    fraction_bits, bias = 52, 1023
    exponent = floor(first / 2 ^ 20) % 2 ^ 11
    fraction = first % 2 ^ 20 * 2 ^ 32 + read_unsigned(text, at + 4, 4)
  end
  local value
  if exponent == 2 * bias + 1 then value = fraction == 0 and huge or NAN
  elseif exponent == 0 then value = ldexp(fraction, 1 - bias - fraction_bits)
  else value = ldexp(fraction + 2 ^ fraction_bits, exponent - bias - fraction_bits)
  end
  return first >= 2 ^ 31 and -value or value
end

local read

local function read_text(text, at, size)
  if at + size > #text + 1 then return "Missing bytes in input.", false end
  if size > FREE_BYTES then spend(size / 10) end
  return sub(text, at, at + size - 1), at + size
end

-- `slots` is the number of values that the C library would have on its stack. It reproduces the overflow error.
local function read_array(text, at, size, slots)
  if slots + 2 > SLOTS_MAX then return "stack overflow (in function mp_decode_to_lua_array)", false end
  local values = {}
  for place = 1, size do
    local value
    value, at = read(text, at, slots + 2)
    if not at then return value, false end
    values[place] = value
  end
  return values, at
end

local function read_map(text, at, size, slots)
  local values = {}
  for _ = 1, size do
    local key, value
    key, at = read(text, at, slots + 1)
    if not at then return key, false end
    value, at = read(text, at, slots + 2)
    if not at then return value, false end
    -- In Redis, these two Lua errors have no line number.
    if key == nil then error("table index is nil", 0) end
    if key ~= key then error("table index is NaN", 0) end
    values[key] = value
  end
  return values, at
end

function read(text, at, slots)
  if slots + 1 > SLOTS_MAX then
    return "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)", false
  end
  local code = byte(text, at)
  at = at + 1
  if not code then return "Missing bytes in input.", false
  elseif code < 128 then return code, at
  elseif code < 144 then return read_map(text, at, code - 128, slots)
  elseif code < 160 then return read_array(text, at, code - 144, slots)
  elseif code < 192 then
    local last = at + code - 161
    if last > #text then return "Missing bytes in input.", false end
    return sub(text, at, last), last + 1
  elseif code >= 224 then return code - 256, at
  end
  local size = HEAD_SIZES[code]
  if not size then return "Bad data format in input.", false end
  local after = at + size
  if after > #text + 1 then return "Missing bytes in input.", false
  elseif code == 192 then return nil, at
  elseif code < 196 then return code == 195, at
  elseif code < 204 then return read_float(text, at, size), after
  elseif code < 207 then return read_unsigned(text, at, size), after
  -- The C library reads unsigned integers of 64 bits as signed ones.
  elseif code < 212 then return read_signed(text, at, size), after
  end
  local read_sized = code < 220 and read_text or code < 222 and read_array or read_map
  return read_sized(text, after, read_unsigned(text, at, size), slots)
end

-- Library. The public functions call these helpers directly, so `error` finds the script at stack level 3.

local function to_text(value, name, given)
  if type(value) == "string" then return value end
  if type(value) == "number" then return tostring(value) end
  error(format("bad argument #1 to '%s' (string expected, got %s)", name, given < 1 and "no value" or type(value)), 3)
end

local function to_integer(value, place, name, given)
  local number = type(value) == "number" and value or type(value) == "string" and tonumber(value)
  if not number then
    local found = place > given and "no value" or type(value)
    error(format("bad argument #%d to '%s' (number expected, got %s)", place, name, found), 3)
  end
  return number < 0 and ceil(number) or floor(number)
end

-- Unpacks values from `offset`. Returns the values, their count, and the next offset (-1 at the end of the input).
local function read_values(text, offset, limit)
  if offset < 0 or limit < 0 then
    -- Show the input length instead of the limit, because the C library's message has the same mistake.
    error(format("Invalid request to unpack with offset of %d and limit of %d.", offset, #text), 3)
  elseif offset > #text then error(format("Start offset %d greater than input length %d.", offset, #text), 3)
  end
  local values, count, at = {}, 0, offset + 1
  while at <= #text and count < limit do
    local value
    -- `unpack`, which returns the values, needs three stack slots for its arguments.
    value, at = read(text, at, count + 3)
    if not at then error(value, 3) end
    count = count + 1
    values[count] = value
  end
  return values, count, at > #text and -1 or at - 1
end

local cmsgpack = {
  _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0", _COPYRIGHT = "Copyright (C) 2012, Salvatore Sanfilippo",
  _DESCRIPTION = "MessagePack C implementation for Lua",
}

function cmsgpack.pack(...)
  local given = select("#", ...)
  if given == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 2) end
  if 2 * given > SLOTS_MAX then error("bad argument #0 to 'pack' (Too many arguments for MessagePack pack.)", 2) end
  local values, pieces, count = {...}, {}, 0
  for place = 1, given do count = write(pieces, count, values[place], 0) end
  return join(pieces)
end

function cmsgpack.unpack(...)
  local values, count = read_values(to_text((...), "unpack", select("#", ...)), 0, huge)
  return unpack(values, 1, count)
end

function cmsgpack.unpack_one(...)
  local given, text, offset = select("#", ...), ...
  offset = offset == nil and 0 or to_integer(offset, 2, "unpack_one", given)
  local values, count, after = read_values(to_text(text, "unpack_one", given), offset, 1)
  return after, unpack(values, 1, count)
end

function cmsgpack.unpack_limit(...)
  local given, text, limit, offset = select("#", ...), ...
  limit = to_integer(limit, 2, "unpack_limit", given)
  offset = offset == nil and 0 or to_integer(offset, 3, "unpack_limit", given)
  text = to_text(text, "unpack_limit", given)
  local is_all = limit == 0 and offset == 0
  local values, count, after = read_values(text, offset, is_all and huge or limit)
  if is_all then return unpack(values, 1, count) end
  return after, unpack(values, 1, count)
end

return cmsgpack
