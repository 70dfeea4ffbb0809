-- Builds and searches long strings in pieces, so that a script can pause in between. Only library code calls this.
--
-- Lua's C functions also copy a long result many times while it grows, and all copies count as the script's memory.

local allow, check_length = ...

local concat, find, sub, min, rawget, type = table.concat, string.find, string.sub, math.min, rawget, type

-- Maximum length of the text that one C call builds or searches.
local PIECE_BYTES = 65536
-- A search begins with a window of this length and then doubles it, so a near match is cheap.
local WINDOW_BYTES_MIN = 32
-- Upper bound of the length of a number as text.
local NUMBER_BYTES = 24

-- Joins long strings. The operator `..` copies its operands only twice.
local function merge(parts)
  while #parts > 1 do
    local merged = {}
    for at = 1, #parts, 8 do
      local function take(offset)
        local part = parts[at + offset] or ""
        parts[at + offset] = nil
        allow(#part / 50)
        return part
      end
      merged[#merged + 1] = take(0) .. take(1) .. take(2) .. take(3) .. take(4) .. take(5) .. take(6) .. take(7)
    end
    parts = merged
  end
  return parts[1] or ""
end

-- Works like `table.concat`. The separator must be a string.
local function join(values, separator, first, last)
  separator, first, last = separator or "", first or 1, last or #values
  local parts, total, size, gap = nil, 0, 0, #separator + 1
  for place = first, last do
    local value = rawget(values, place)
    local kind = type(value)
    -- The C function raises the error.
    if kind ~= "string" and kind ~= "number" then concat(values, "", place, place) end
    local added = gap + (kind == "string" and #value or NUMBER_BYTES)
    size = size + added
    if size > PIECE_BYTES or parts and place == last then
      allow(size / 10)
      parts = parts or {}
      local before = place > first and concat(values, separator, first, place - 1) .. separator or ""
      local after = place < last and separator or ""
      value = value .. ""
      total = total + #before + #value + #after
      check_length(total)
      if added > PIECE_BYTES then parts[#parts + 1], parts[#parts + 2], parts[#parts + 3] = before, value, after
      else parts[#parts + 1] = before .. value .. after
      end
      first, size = place + 1, 0
    end
  end
  if parts then return merge(parts) end
  allow(size / 10)
  return concat(values, separator, first, last)
end

-- Splits a text into pieces, and returns the list of the results of `convert` for them.
local function map(text, convert)
  local pieces = {}
  for at = 1, #text, PIECE_BYTES do
    allow(PIECE_BYTES)
    pieces[#pieces + 1] = convert(sub(text, at, at + PIECE_BYTES - 1))
  end
  return pieces
end

-- Calls `search(window, wanted)` on consecutive windows of the text, which share `overlap` bytes. Returns the first
-- position that it finds, or nil.
local function scan(text, at, search, wanted, overlap)
  -- A plain search may compare `overlap` bytes at each position.
  local width, width_max = WINDOW_BYTES_MIN, min(PIECE_BYTES, 2 ^ 29 / (overlap + 1))
  while at + overlap <= #text do
    allow(width * (1 + overlap / 1000))
    local found = search(sub(text, at, at + width + overlap - 1), wanted)
    if found then return at + found - 1 end
    at = at + width
    if 2 * width <= width_max then width = 2 * width end
  end
end

-- Returns the position of the first character of a class from `at` on, or nil.
local function find_class(text, class, at) return scan(text, at, find, class, 0) end

local function search_plain(window, wanted) return find(window, wanted, 1, true) end

-- Returns the first position of a non-empty string from `at` on, or nil.
local function find_plain(text, wanted, at) return scan(text, at, search_plain, wanted, #wanted - 1) end

local function search_end(window, run)
  local _, last = find(window, run)
  return last < #window and last + 1
end

-- Returns the position after the run of characters that begins at `at`. `run` has the form "^class*".
local function skip(text, run, at) return scan(text, at, search_end, run, 0) or #text + 1 end

return {
  NUMBER_BYTES = NUMBER_BYTES, PIECE_BYTES = PIECE_BYTES, find_class = find_class, find_plain = find_plain,
  join = join, map = map, skip = skip,
}
