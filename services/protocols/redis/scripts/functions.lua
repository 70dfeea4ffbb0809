-- Wraps Lua's `math`, `string` and `table` libraries so that a script can always pause or stop soon.
--
-- A C function runs as one instruction and cannot be interrupted. `limits.lua` assumes that an instruction reads
-- a few strings once, which is true for most C functions. This file replaces the others with wrappers that first
-- report their worst-case cost in steps (about 0.1 us each). Do not rename the locals that hold the original
-- functions: Lua puts these names into the error messages that scripts see.

local limits, strings, read_pattern, matcher = ...

local allow, allows, check_length, trusted, untrusted =
  limits.allow, limits.allows, limits.check_length, limits.trusted, limits.untrusted
local join, PIECE_BYTES = strings.join, strings.PIECE_BYTES
local real_metatable, getinfo = debug.getmetatable, debug.getinfo
local error, next, rawget, rawset, select, tonumber, tostring, type, unpack =
  error, next, rawget, rawset, select, tonumber, tostring, type, unpack
local char, find, format, gmatch, gsub, match, rep, sub =
  string.char, string.find, string.format, string.gmatch, string.gsub, string.match, string.rep, string.sub
local lower, reverse, upper = string.lower, string.reverse, string.upper
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local abs, ceil, floor, max, min = math.abs, math.ceil, math.floor, math.max, math.min

-- Lua's limit on the number of values that a C function can return.
local RESULTS_MAX = 8000
-- Maximum length of a replacement that one C call inserts for each character of a piece.
local REPLACEMENT_BYTES_MAX = 50
-- Maximum number of table entries that one C call shifts.
local SHIFTS_MAX = 5 * limits.UNENDED_STEPS_MAX
-- Converting this many arguments to numbers takes no longer than the instructions of the wrapper may take.
local FREE_ARGUMENTS = 8

-- Converts a number to a 32-bit integer, as a C function would. Other values are returned unchanged.
local function whole(value)
  local number = value and tonumber(value)
  if not number then return value end
  if not (abs(number) < 2 ^ 63) then return 0 end
  return ((number < 0 and ceil(number) or floor(number)) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

-- Returns the length of a string, or an upper bound for a number. The original function rejects other types.
local function length(value)
  local kind = type(value)
  return kind == "string" and #value or kind == "number" and strings.NUMBER_BYTES or 0
end

-- Returns its arguments. Wrapping a call in `same` avoids a tail call, so Lua can name the function that failed.
local function same(...) return ... end

-- Numbers. A C function converts each string that it gets in place of a number, and a call can have thousands.

-- Returns `...` with numeric strings converted one by one. Invalid values remain for the C function to report.
local converted = trusted(function(...)
  local count, values, is_changed = select("#", ...), {...}, false
  for place = 1, count do
    local value = values[place]
    if type(value) == "string" then
      allow(#value / 10)
      values[place], is_changed = tonumber(value) or value, true
    end
  end
  if not is_changed then return ... end
  return unpack(values, 1, count)
end)

function math.max(...)
  local count = select("#", ...)
  if count <= FREE_ARGUMENTS or allows(count) then return (max(...)) end
  return (max(converted(...)))
end

function math.min(...)
  local count = select("#", ...)
  if count <= FREE_ARGUMENTS or allows(count) then return (min(...)) end
  return (min(converted(...)))
end

function string.char(...)
  local count = select("#", ...)
  if count <= FREE_ARGUMENTS or allows(count) then return (char(...)) end
  return (char(converted(...)))
end

-- Strings. These functions run as library code.

local library = {}

-- Returns the parsed pattern if the search must run in Lua, because the C function could take too long or reject the
-- pattern too late. Otherwise returns nil. `more_steps` is the cost of replacing all matches.
local function parts_for_lua(text, pattern, more_steps)
  if type(text) ~= "string" and type(text) ~= "number" then return nil end
  if type(pattern) ~= "string" and type(pattern) ~= "number" then return nil end
  local parts, steps = read_pattern(tostring(text), tostring(pattern))
  steps = steps + (more_steps or 0)
  if steps > limits.UNENDED_STEPS_MAX then return parts end
  allow(steps)
end

-- Converts a start index to a position in the text, as a C function would.
local function position(text, from)
  from = tonumber(from) or 1
  from = from < 0 and ceil(from) + #text + 1 or floor(from)
  return min(max(from, 1), #text + 1)
end

-- `string.find` treats a pattern as plain text if no special character occurs before the first zero byte.
local SPECIAL = "[%z%^$*+?.(%[%%-]"

local function has_special(pattern)
  local at
  if #pattern > PIECE_BYTES then at = strings.find_class(pattern, SPECIAL, 1) else at = find(pattern, SPECIAL) end
  return at and sub(pattern, at, at) ~= "\0"
end

function library.find(text, pattern, from, is_plain)
  if is_plain or type(pattern) == "string" and not has_special(pattern) then
    local steps = length(text) * (length(pattern) + 500) / 7000
    if steps <= limits.UNENDED_STEPS_MAX or type(text) ~= "string" or length(pattern) == 0 then
      allow(steps)
      return same(find(text, pattern, from, true))
    end
    pattern = tostring(pattern)
    local first = strings.find_plain(text, pattern, position(text, from))
    if not first then return nil end
    return first, first + #pattern - 1
  end
  local parts = parts_for_lua(text, pattern)
  if not parts then return same(find(text, pattern, from)) end
  text = tostring(text)
  local first, stop = matcher.search(parts, text, position(text, from))
  if not first then return nil end
  return first, stop - 1, matcher.captures(parts)
end

function library.match(text, pattern, from)
  local parts = parts_for_lua(text, pattern)
  if not parts then return same(match(text, pattern, from)) end
  text = tostring(text)
  local first, stop = matcher.search(parts, text, position(text, from))
  if not first then return nil end
  return matcher.captures(parts, first, stop)
end

function library.gmatch(text, pattern)
  -- In `gmatch`, `^` is not an anchor.
  if type(pattern) == "string" and sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end
  local following, parts = gmatch(text, pattern), parts_for_lua(text, pattern)
  if not parts then return following end
  text = tostring(text)
  local at = 1
  return trusted(function()
    if at > #text + 1 then return end
    local first, stop = matcher.search(parts, text, at)
    at = first and max(stop, first + 1) or #text + 2
    if first then return matcher.captures(parts, first, stop) end
  end)
end
library.gfind = library.gmatch

-- Returns a function that expands a replacement string for a match.
local function filler(parts, replacement)
  if not find(replacement, "%", 1, true) then return function() return replacement end end
  return function(whole_match, first, stop)
    local pieces, copied, at = {}, 1, find(replacement, "%", 1, true)
    while at do
      local mark = sub(replacement, at + 1, at + 1)
      if mark == "0" then mark = whole_match
      elseif find(mark, "%d") then mark = matcher.capture(parts, mark + 0, first, stop)
      elseif mark == "" then mark = "\0"
      end
      pieces[#pieces + 1], pieces[#pieces + 2] = sub(replacement, copied, at - 1), mark
      copied, at = at + 2, find(replacement, "%", at + 2, true)
    end
    pieces[#pieces + 1] = sub(replacement, copied)
    return join(pieces)
  end
end

-- Implements `gsub` in Lua. `replace` receives the match, its start, and the position after it.
local function gsub_in_lua(parts, text, replace, count)
  local pieces, made_count, copied, at = {}, 0, 1, 1
  while made_count < count and at <= #text + 1 do
    local first, stop_at = matcher.search(parts, text, at)
    if not first then break end
    local whole_match = sub(text, first, stop_at - 1)
    local found = replace(whole_match, first, stop_at) or whole_match
    if type(found) ~= "string" and type(found) ~= "number" then
      error("invalid replacement value (a " .. type(found) .. ")")
    end
    pieces[#pieces + 1] = sub(text, copied, first - 1)
    pieces[#pieces + 1] = found
    made_count, copied, at = made_count + 1, stop_at, max(stop_at, first + 1)
    if parts.is_anchored then break end
  end
  pieces[#pieces + 1] = sub(text, copied)
  return join(pieces), made_count
end

local function is_one_character(parts)
  return parts.work and #parts == 1 and parts[1].kind == "" and not parts.is_anchored
end

-- Implements `gsub` for a pattern that matches single characters. Such a pattern can have millions of matches.
local function gsub_in_pieces(text, pattern, replacement)
  local total = 0
  local pieces = strings.map(text, function(piece)
    local replaced, count = gsub(piece, pattern, replacement)
    total = total + count
    return replaced
  end)
  return join(pieces), total
end

-- Wraps a replacement function, and stops the script if the total length of its results is too large.
local function bounded(look_up)
  local total = 0
  return function(...)
    local found = look_up(...)
    total = total + (type(found) == "string" and #found or 0)
    check_length(total)
    return found
  end
end

function library.gsub(text, pattern, replacement, count)
  local size, kind = length(text), type(replacement)
  if kind == "number" then replacement, kind = tostring(replacement), "string" end
  if kind ~= "string" and kind ~= "table" and kind ~= "function" or count ~= nil and not tonumber(count) then
    return same(gsub(text, pattern, replacement, count))
  end
  local parts = parts_for_lua(text, pattern, (size + 1) * (0.1 + length(replacement) / 20))
  local look_up = kind == "table" and function(key) return replacement[key] end or replacement
  -- Script code runs only if the replacement is a function or has a metatable.
  if kind == "function" or kind == "table" and real_metatable(replacement) then look_up = untrusted(look_up) end
  local for_c = kind == "string" and replacement or bounded(look_up)
  if parts and not count and length(replacement) <= REPLACEMENT_BYTES_MAX and is_one_character(parts) then
    return gsub_in_pieces(tostring(text), pattern, for_c)
  elseif parts then
    local replace = kind == "string" and filler(parts, replacement)
    return gsub_in_lua(parts, tostring(text), replace or function(_, first, stop_at)
      if kind == "table" then return look_up(matcher.capture(parts, 1, first, stop_at)) end
      return look_up(matcher.captures(parts, first, stop_at))
    end, whole(count) or size + 1)
  end
  return same(gsub(text, pattern, for_c, count))
end

function library.rep(text, count)
  text, count = type(text) == "number" and tostring(text) or text, whole(count)
  local size, times = length(text), max(0, tonumber(count) or 0)
  -- The C function would loop `count` times even for an empty string.
  if text == "" and times > 0 then return "" end
  check_length(size * times)
  allow(size * times / 20)
  if size * times <= PIECE_BYTES then return (rep(text, count)) end
  local per_piece, pieces = ceil(PIECE_BYTES / size), {}
  local piece = per_piece == 1 and text or rep(text, per_piece)
  for place = 1, times / per_piece do pieces[place] = piece end
  pieces[#pieces + 1] = rep(text, times % per_piece)
  return join(pieces)
end

function library.lower(...) return length((...)) <= PIECE_BYTES and lower(...) or join(strings.map(..., lower)) end

function library.upper(...) return length((...)) <= PIECE_BYTES and upper(...) or join(strings.map(..., upper)) end

function library.reverse(...)
  if length((...)) <= PIECE_BYTES then return (reverse(...)) end
  local pieces, reversed = strings.map(..., reverse), {}
  for place = 1, #pieces do reversed[place] = pieces[#pieces + 1 - place] end
  return join(reversed)
end

local function escape(text) return sub(format("%q", text), 2, -2) end

-- Implements `string.format` with one C call per directive.
local function format_in_lua(layout, values)
  local pieces, place, copied, at = {}, 0, 1, find(layout, "%", 1, true)
  while at do
    -- No valid directive is longer than this.
    local directive, piece = match(sub(layout, at, at + 15), "^%%[^%a%%]*.?"), "%"
    if directive ~= "%%" then
      place = place + 1
      local value = values[place]
      allow(length(value) / 10)
      if length(value) > PIECE_BYTES and sub(directive, -1) == "q" then
        piece = '"' .. join(strings.map(value, escape)) .. '"'
      else piece = format(directive, value)
      end
    end
    pieces[#pieces + 1], pieces[#pieces + 2] = sub(layout, copied, at - 1), piece
    copied, at = at + #directive, find(layout, "%", at + #directive, true)
  end
  pieces[#pieces + 1] = sub(layout, copied)
  return join(pieces)
end

function library.format(layout, ...)
  local count = select("#", ...)
  -- A formatted number can have 400 digits.
  if count > 20 then allow(50 * count) end
  if not allows(2 * count + 1) and type(layout) == "string" then
    local values, size = {...}, #layout
    for place = 1, count do size = size + length(values[place]) end
    if size > PIECE_BYTES then return format_in_lua(layout, values) end
  end
  return (format(layout, ...))
end

for name, run in next, library do string[name] = trusted(run) end
string.dump = nil
getmetatable("").__metatable = false

-- Tables. The operator `#` may return a large number for a table with few entries.

local function count_of(values) return type(values) == "table" and #values or 0 end

table.concat = trusted(function(values, separator, first, last)
  first, last = whole(first), whole(last)
  -- An empty range lets the C function check the types of the arguments.
  concat(values, separator, type(first) == "number" and 1 or first, (last == nil or tonumber(last)) and 0 or last)
  return join(values, separator and tostring(separator), first, last)
end)

function table.insert(values, ...)
  local place, value = ...
  place = select("#", ...) == 2 and whole(place)
  if not place or type(values) ~= "table" or type(place) ~= "number" then insert(values, ...)
  elseif place > 0 and #values - place < SHIFTS_MAX then
    allow(#values / 10)
    insert(values, place, value)
  else
    -- Shift the values in Lua. The C function could loop too long without interruption.
    for each = #values + 1, place + 1, -1 do rawset(values, each, rawget(values, each - 1)) end
    rawset(values, place, value)
  end
end

function table.remove(values, ...)
  local place = ... and whole((...))
  if type(place) ~= "number" then return same(remove(values, ...)) end
  local count = count_of(values)
  if place < 1 or count - place < SHIFTS_MAX then
    allow(count / 10)
    return same(remove(values, place))
  end
  local removed = rawget(values, place)
  for each = place, count do rawset(values, each, rawget(values, each + 1)) end
  return removed
end

function table.sort(values, is_before)
  -- For a large table, compare in Lua, which can be interrupted. The C sort takes quadratic time in the worst case.
  if is_before == nil and not allows(count_of(values) ^ 2 / 8) then
    is_before = function(first, second) return first < second end
  elseif type(is_before) == "function" and getinfo(is_before, "S").what == "C" then
    local compare = is_before
    is_before = function(first, second) return (compare(first, second)) end
  end
  sort(values, is_before)
end

-- Checks the number of results first, because the C function computes it in 32 bits and ignores overflow.
local function unpack_safely(values, first, last)
  first, last = whole(first), whole(last)
  local from = tonumber(first) or 1
  if (tonumber(last) or count_of(values)) - from >= RESULTS_MAX then error("too many results to unpack", 2) end
  -- Each argument reduces the number of possible results by one.
  if first == nil and last == nil then return same(unpack(values)) end
  if last == nil then return same(unpack(values, first)) end
  return same(unpack(values, first, last))
end

function table.foreach(values, run)
  for key, value in next, values do
    local found = run(key, value)
    if found ~= nil then return found end
  end
end

function table.foreachi(values, run)
  for place = 1, #values do
    local found = run(place, values[place])
    if found ~= nil then return found end
  end
end

return {unpack = unpack_safely}
