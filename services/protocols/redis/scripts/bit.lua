-- Implements the `bit` library of Redis scripts: 32-bit operations with the same results as Redis 7.0.
--
-- In this file, a word is a number from 0 to 2^32 - 1. Scripts receive it as a signed number.

-- Reports the cost of a C call in steps (see `limits.lua`).
local spend = ...

local error, select, tonumber, type = error, select, tonumber, type
local abs, floor, format, frexp, ldexp, min, sub, upper =
  math.abs, math.floor, string.format, math.frexp, math.ldexp, math.min, string.sub, string.upper

-- Converts argument number `place` to a word. `given` is the argument count. Fractions are rounded half to even.
local function word_of(value, place, given, name)
  local number = type(value) == "number" and value
  if not number and type(value) == "string" then
    spend(#value / 10)
    number = tonumber(value)
  end
  if not number then
    local found = place > given and "no value" or type(value)
    error(format("bad argument #%d to '%s' (number expected, got %s)", place, name, found), 3)
  end
  -- Adding 2^52 + 2^51 moves the word into the lowest bits of a double's fraction. Lua BitOp uses these bits for
  -- every number, even above 2^51, where they have a different meaning.
  local shifted = number + 6755399441055744
  if shifted >= 2 ^ 52 and shifted < 2 ^ 53 then return shifted % 2 ^ 32 end
  if shifted - shifted ~= 0 then return 0 end
  return ldexp(abs((frexp(shifted))), 53) % 2 ^ 32
end

local function signed(word) return word < 2 ^ 31 and word or word - 2 ^ 32 end

-- Lookup table for the bitwise AND of two 6-bit numbers, indexed by first * 64 + second.
local CONJUNCTIONS = {}
for first = 0, 63 do
  for second = 0, 63 do
    local halves = floor(first / 2) * 64 + floor(second / 2)
    CONJUNCTIONS[first * 64 + second] = (CONJUNCTIONS[halves] or 0) * 2 + first % 2 * (second % 2)
  end
end

local function conjunction(first, second)
  local result, unit = 0, 1
  while first > 0 and second > 0 do
    local first_part, second_part = first % 64, second % 64
    result = result + CONJUNCTIONS[first_part * 64 + second_part] * unit
    first, second, unit = (first - first_part) / 64, (second - second_part) / 64, unit * 64
  end
  return result
end

-- Returns a function that reduces all its arguments with `combine`.
local function combining(name, combine)
  return function(...)
    local given, values = select("#", ...), {...}
    local result = word_of(values[1], 1, given, name)
    for place = 2, given do result = combine(result, word_of(values[place], place, given, name)) end
    return signed(result)
  end
end

-- Returns a shift or rotate function. The distance is the lowest five bits of its second argument.
local function moving(name, move)
  return function(...)
    local given, value, count = select("#", ...), ...
    local word = word_of(value, 1, given, name)
    return signed(move(word, word_of(count, 2, given, name) % 32))
  end
end

local function rotated(word, count) return word * 2 ^ count % 2 ^ 32 + floor(word / 2 ^ (32 - count)) end

local bit = {
  band = combining("band", conjunction),
  bor = combining("bor", function(first, second) return first + second - conjunction(first, second) end),
  bxor = combining("bxor", function(first, second) return first + second - 2 * conjunction(first, second) end),
  lshift = moving("lshift", function(word, count) return word * 2 ^ count % 2 ^ 32 end),
  rshift = moving("rshift", function(word, count) return floor(word / 2 ^ count) end),
  arshift = moving("arshift", function(word, count) return floor(signed(word) / 2 ^ count) % 2 ^ 32 end),
  rol = moving("rol", rotated),
  ror = moving("ror", function(word, count) return rotated(word, 32 - count) end),
}

function bit.tobit(...) return signed(word_of((...), 1, select("#", ...), "tobit")) end

function bit.bnot(...) return signed(2 ^ 32 - 1 - word_of((...), 1, select("#", ...), "bnot")) end

function bit.bswap(...)
  local word = word_of((...), 1, select("#", ...), "bswap")
  local first, second, third = word % 2 ^ 8, word % 2 ^ 16, word % 2 ^ 24
  return signed(first * 2 ^ 24 + (second - first) * 2 ^ 8 + (third - second) / 2 ^ 8 + (word - third) / 2 ^ 24)
end

-- The second argument is the number of digits. A negative number selects upper case.
function bit.tohex(...)
  local given, value, digits = select("#", ...), ...
  local text = format("%08x", word_of(value, 1, given, "tohex"))
  digits = given < 2 and 8 or signed(word_of(digits, 2, given, "tohex"))
  if digits < 0 then text, digits = upper(text), -digits end
  return sub(text, 9 - min(digits, 8))
end

return bit
