-- Implements the `struct` library of Redis scripts: packs values like C structures, with the results of Redis 7.0.
--
-- | letter | value                               | bytes   | letter | value                   | bytes         |
-- |--------|-------------------------------------|---------|--------|-------------------------|---------------|
-- | b, B   | integer, signed or unsigned         | 1       | f, d   | float, double           | 4, 8          |
-- | h, H   | integer, signed or unsigned         | 2       | s      | string with a zero byte | length + 1    |
-- | i, I   | integer, signed or unsigned         | 4       | c, cn  | string of fixed length  | 1, n          |
-- | in, In | integer, signed or unsigned         | n       | c0     | string                  | length        |
-- | l, L   | integer, signed or unsigned         | 8       | x      | none, a zero byte       | 1             |
-- | T      | integer, unsigned (`size_t`)        | 8       |        |                         |               |
--
-- `<` and `>` choose the byte order; `!` and `!n` align integers and floats to their size, but at most to 8 or n.

local spend, strings = ...

local error, select, tonumber, tostring, type, unpack = error, select, tonumber, tostring, type, unpack
local ceil, floor, frexp, huge, ldexp, max, min =
  math.ceil, math.floor, math.frexp, math.huge, math.ldexp, math.max, math.min
local byte, char, join, find, format, match, rep, reverse, sub = string.byte, string.char, strings.join, string.find,
  string.format, string.match, string.rep, string.reverse, string.sub

local SIZES = {b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1, s = 0}
local IS_SIGNED = {b = true, h = true, i = true, l = true}
local INTEGER_BYTES_MAX = 32
-- Positive NaN. The sign of 0 / 0 depends on the processor.
local NAN = 0 / 0
if find(format("%f", NAN), "-", 1, true) then NAN = -NAN end
-- Stack size of a C function in Lua 5.1.
local SLOTS_MAX = 8000
-- Copying a string up to this length is so cheap that the cost is not reported to `limits.lua`.
local FREE_BYTES = 100

-- Arguments. Errors report the script's line, which is at stack level 4: the script calls a public function, which
-- calls a helper of this section, which calls `bad_argument`.

local function bad_argument(place, name, problem)
  error(format("bad argument #%d to '%s' (%s)", place, name, problem), 4)
end

local function to_text(value, place, name, given)
  if type(value) == "string" then return value end
  if type(value) == "number" then return tostring(value) end
  bad_argument(place, name, "string expected, got " .. (given and place > given and "no value" or type(value)))
end

local function to_number(value, place, name)
  local number = type(value) == "number" and value
  if not number and type(value) == "string" then
    spend(#value / 10)
    number = tonumber(value)
  end
  if not number then bad_argument(place, name, "number expected, got " .. type(value)) end
  return number
end

local function check_data(data, offset, size)
  if offset < 0 or size < 0 or not (offset + size <= #data) then bad_argument(2, "unpack", "data string too short") end
end

-- Formats

-- Returns the number at position `at` of the format (or nil), and the position after it.
local function read_size(layout, at)
  if #layout - at > FREE_BYTES then spend((#layout - at) / 10) end
  local digits = match(layout, "^%d*", at)
  if digits == "" then return nil, at end
  local size = tonumber(digits)
  if size > 2 ^ 31 - 1 then error("integral size overflow", 4) end
  return size, at + #digits
end

local function conjunction(first, second)
  local result, unit = 0, 1
  while unit <= second do
    if first % (2 * unit) >= unit and second % (2 * unit) >= unit then result = result + unit end
    unit = unit * 2
  end
  return result
end

-- Returns the number of padding bytes. The formula assumes a power of two, but the C library uses it for all sizes.
local function padding(offset, size, alignment)
  size = min(size, alignment)
  if size <= 1 then return 0 end
  return conjunction(size - conjunction(offset, size - 1), size - 1)
end

-- Returns the next format letter, the value's size, the padding before it, and the next position in the format.
-- Returns nil at the end. `order` stores the byte order and alignment between calls.
local function next_value(layout, at, order, offset, name)
  while true do
    local letter = sub(layout, at, at)
    at = at + 1
    local size = SIZES[letter]
    if size then
      if letter == "c" or letter == "i" or letter == "I" then
        local given
        given, at = read_size(layout, at)
        size = given or size
        if letter ~= "c" and size > INTEGER_BYTES_MAX then
          error(format("integral size %d is larger than limit of %d", size, INTEGER_BYTES_MAX), 3)
        end
      end
      local is_aligned = order.alignment > 1 and letter ~= "c"
      return letter, size, is_aligned and padding(offset, size, order.alignment) or 0, at
    elseif letter == "" or letter == "\0" then return nil
    elseif letter == "<" or letter == ">" then order.is_big = letter == ">"
    elseif letter == "!" then
      local alignment
      alignment, at = read_size(layout, at)
      order.alignment = alignment or 8
      if frexp(order.alignment) ~= 0.5 then
        error(format("alignment %d is not a power of 2", order.alignment), 3)
      end
    elseif letter ~= " " and not (name == "size" and find(letter, "^[0-9A-Za-z]")) then
      bad_argument(1, name, "invalid format option '" .. letter .. "'")
    end
  end
end

-- Numbers

local function word_bytes(word, is_big)
  local first = word % 256
  word = (word - first) / 256
  local second = word % 256
  word = (word - second) / 256
  local third = word % 256
  word = (word - third) / 256
  if is_big then return char(word, third, second, first) end
  return char(first, second, third, word)
end

-- Packs the lowest 64 bits of the integer part in two's complement. Larger sizes are padded with zeros.
local function integer_bytes(value, size, is_big)
  value = value < 0 and ceil(value) or floor(value)
  if value >= 2 ^ 64 then value = 0 elseif not (value >= -2 ^ 63) then value = -2 ^ 63 end
  local low = value % 2 ^ 32
  if size == 4 then return word_bytes(low, is_big) end
  local high = (value - low) / 2 ^ 32 % 2 ^ 32
  if is_big then return rep("\0", size - 8) .. sub(word_bytes(high, true) .. word_bytes(low, true), -min(size, 8)) end
  return sub(word_bytes(low) .. word_bytes(high), 1, size) .. rep("\0", size - 8)
end

-- Reads the lowest 64 bits. The two halves are added last, so that the result is rounded only once.
local function read_integer(data, offset, size, is_big, is_signed)
  local from = is_big and size > 8 and offset + size - 8 or offset
  local bytes = sub(data, from + 1, from + min(size, 8))
  local first, second, third, fourth, fifth, sixth, seventh, eighth = byte(is_big and reverse(bytes) or bytes, 1, 8)
  local low = (first or 0) + (second or 0) * 2 ^ 8 + (third or 0) * 2 ^ 16 + (fourth or 0) * 2 ^ 24
  local high = fifth and fifth + (sixth or 0) * 2 ^ 8 + (seventh or 0) * 2 ^ 16 + (eighth or 0) * 2 ^ 24 or 0
  if is_signed then
    -- Processors shift modulo 64, so the C library reads the sign of a wider integer from a lower bit.
    local sign = (size * 8 - 1) % 64
    if sign >= 32 then
      local limit = 2 ^ (sign - 32)
      if high >= limit then high = high % limit - limit end
    elseif high > 0 or low >= 2 ^ sign then
      high, low = 0, low % 2 ^ sign - 2 ^ sign
    end
  end
  return high * 2 ^ 32 + low
end

-- IEEE 754: one bit for the sign, an exponent to which `bias` is added, and a fraction of `fraction_bits`.
local function float_bytes(value, size, is_big)
  local fraction_bits, bias = 23, 127
  if size == 8 then fraction_bits, bias = 52, 1023 end
  local sign, exponent, fraction = 0, 0, 0
  -- Only formatting reveals the sign of NaN.
  if 1 / value < 0 or value ~= value and find(format("%f", value), "-", 1, true) then sign, value = 1, -value end
  if value ~= value then exponent, fraction = 2 * bias + 1, 2 ^ (fraction_bits - 1)
  elseif value == huge then exponent = 2 * bias + 1
  elseif value > 0 then
    local _, power = frexp(value)
    power = max(power, 2 - bias)
    fraction = ldexp(value, fraction_bits + 1 - power)
    -- Adding and subtracting 2^52 rounds to the nearest integer, with ties to even.
    if size == 4 then fraction = fraction + 2 ^ 52 - 2 ^ 52 end
    exponent = power + bias - 2 + floor(fraction / 2 ^ fraction_bits)
    fraction = fraction % 2 ^ fraction_bits
    if exponent > 2 * bias then exponent, fraction = 2 * bias + 1, 0 end
  end
  if size == 4 then return word_bytes(sign * 2 ^ 31 + exponent * 2 ^ 23 + fraction, is_big) end
  local high = word_bytes(sign * 2 ^ 31 + exponent * 2 ^ 20 + floor(fraction / 2 ^ 32), is_big)
  local low = word_bytes(fraction % 2 ^ 32, is_big)
  return is_big and high .. low or low .. high
end

local function read_float(data, offset, size, is_big)
  local fraction_bits, bias = 23, 127
  local first = read_integer(data, is_big and offset or offset + size - 4, 4, is_big)
  local is_negative = first >= 2 ^ 31
  local exponent, fraction = floor(first / 2 ^ 23) % 2 ^ 8, first % 2 ^ 23
  if size == 8 then
    fraction_bits, bias = 52, 1023
    exponent = floor(first / 2 ^ 20) % 2 ^ 11
    fraction = first % 2 ^ 20 * 2 ^ 32 + read_integer(data, is_big and offset + 4 or offset, 4, is_big)
  end
  local value
  if exponent == 2 * bias + 1 then value = fraction == 0 and huge or NAN
  elseif exponent == 0 then value = ldexp(fraction, 1 - bias - fraction_bits)
  else value = ldexp(fraction + 2 ^ fraction_bits, exponent - bias - fraction_bits)
  end
  return is_negative and -value or value
end

-- Library

local function text_bytes(text, letter, size, place)
  if #text > FREE_BYTES then spend(#text / 10) end
  if letter == "s" then return text .. "\0" end
  if #text < size then bad_argument(place + 1, "pack", "string too short") end
  return size == 0 and text or sub(text, 1, size)
end

local function read_text(data, offset)
  local stop = find(data, "\0", offset + 1, true)
  local size = (stop or #data) - offset
  if size > FREE_BYTES then spend(size / 10) end
  if not stop then error("unfinished string in data", 3) end
  return sub(data, offset + 1, stop - 1), size
end

local struct = {}

function struct.pack(...)
  local values, layout = {...}, to_text((...), 1, "pack", select("#", ...))
  local pieces, count, length, place = {}, 0, 0, 1
  local order = {is_big = false, alignment = 1}
  local letter, size, gap, at = next_value(layout, 1, order, length, "pack")
  while letter do
    local piece = "\0"
    if letter ~= "x" then
      place = place + 1
      local value = values[place]
      if letter == "c" or letter == "s" then piece = text_bytes(to_text(value, place, "pack"), letter, size, place)
      else
        local number = to_number(value, place, "pack")
        piece = (letter == "f" or letter == "d") and float_bytes(number, size, order.is_big)
          or integer_bytes(number, size, order.is_big)
      end
    end
    if gap > 0 then piece = rep("\0", gap) .. piece end
    count, length = count + 1, length + #piece
    pieces[count] = piece
    letter, size, gap, at = next_value(layout, at, order, length, "pack")
  end
  return join(pieces)
end

-- Returns the unpacked values, followed by the next position in the data.
function struct.unpack(...)
  local given, layout, data, from = select("#", ...), ...
  layout, data = to_text(layout, 1, "unpack", given), to_text(data, 2, "unpack", given)
  from = from == nil and 1 or to_number(from, 3, "unpack")
  local offset = (from < 0 and ceil(from) or floor(from)) - 1
  if offset == -1 then error("bad argument #3 to 'unpack' (offset must be 1 or greater)", 2) end
  local values, count, order = {}, 0, {is_big = false, alignment = 1}
  local letter, size, gap, at = next_value(layout, 1, order, offset, "unpack")
  while letter do
    offset = offset + gap
    check_data(data, offset, size)
    if given + count + 2 > SLOTS_MAX then error("stack overflow (too many results)", 2) end
    local value
    if letter == "s" then value, size = read_text(data, offset)
    elseif letter == "c" then
      if size == 0 then
        size = tonumber(values[count])
        if not size then error("format 'c0' needs a previous size", 2) end
        size, count = size < 0 and ceil(size) or floor(size), count - 1
        check_data(data, offset, size)
      end
      if size > FREE_BYTES then spend(size / 10) end
      value = sub(data, offset + 1, offset + size)
    elseif letter == "f" or letter == "d" then value = read_float(data, offset, size, order.is_big)
    elseif letter ~= "x" then value = read_integer(data, offset, size, order.is_big, IS_SIGNED[letter])
    end
    if value then
      count = count + 1
      values[count] = value
    end
    offset = offset + size
    letter, size, gap, at = next_value(layout, at, order, offset, "unpack")
  end
  values[count + 1] = offset + 1
  return unpack(values)
end

function struct.size(...)
  local layout, length, order = to_text((...), 1, "size", select("#", ...)), 0, {alignment = 1}
  local letter, size, gap, at = next_value(layout, 1, order, length, "size")
  while letter do
    if letter == "s" or letter == "c" and size == 0 then
      error(format("bad argument #1 to 'size' (option '%s' has no fixed size)", letter == "s" and "s" or "c0"), 2)
    end
    length = length + gap + size
    letter, size, gap, at = next_value(layout, at, order, length, "size")
  end
  return length
end

return struct
