-- Implements Lua 5.1 pattern matching in Lua, so that a long search can be interrupted.
--
-- Each part of a pattern is compiled to a function that takes a position in the text and calls the function of the
-- next part. The last function returns the position after the match. A result of nil means no match.

local allow, strings = ...

local find_class, find_plain, skip = strings.find_class, strings.find_plain, strings.skip
local byte, find, match, sub, max = string.byte, string.find, string.match, string.sub, math.max
local error, ipairs, unpack = error, ipairs, unpack

-- The C functions are slow for character classes longer than this.
local CLASS_BYTES_MAX = 40

-- The text being searched, the start of each capture, and the position after each capture.
local text, starts, ends = "", {}, {}

-- Returns a function that finds the end of a run of characters of the part's class.
local function runs_of(part)
  local set = part.set
  if part.class == "." then return function() return #text + 1 end end
  if #part.class > CLASS_BYTES_MAX then
    return function(at)
      while set[byte(text, at)] do at = at + 1 end
      return at
    end
  end
  local run = "^" .. part.class .. "*"
  return function(at) return set[byte(text, at)] and skip(text, run, at) or at end
end

-- Returns a function that finds the next position at which the part can match, or nil.
local function finder_of(part)
  local class, set, literal = part.class, part.set, part.literal
  if literal then return function(at) return find_plain(text, literal, at) end end
  if #class > CLASS_BYTES_MAX then
    return function(at)
      while at <= #text do
        if set[byte(text, at)] then return at end
        at = at + 1
      end
    end
  end
  return function(at) return set[byte(text, at)] and at or find_class(text, class, at) end
end

local BUILDERS = {}

BUILDERS[""] = function(part, after)
  local set = part.set
  return function(at)
    if set[byte(text, at)] then return after(at + 1) end
  end
end

BUILDERS["?"] = function(part, after)
  local set = part.set
  return function(at)
    return set[byte(text, at)] and after(at + 1) or after(at)
  end
end

-- `wanted` is the part with which the rest of the pattern must begin, or nil.
BUILDERS["*"] = function(part, after, wanted)
  local end_of, set = runs_of(part), wanted and wanted.set
  return function(at)
    for each = end_of(at), at, -1 do
      if not set or set[byte(text, each)] then
        local found = after(each)
        if found then return found end
      end
    end
  end
end

BUILDERS["+"] = function(part, after, wanted)
  local set, more = part.set, BUILDERS["*"](part, after, wanted)
  return function(at)
    if set[byte(text, at)] then return more(at + 1) end
  end
end

BUILDERS["-"] = function(part, after, wanted)
  local set = part.set
  if not wanted or part.class ~= "." then
    return function(at)
      while true do
        local found = after(at)
        if found then return found end
        if not set[byte(text, at)] then return nil end
        at = at + 1
      end
    end
  end
  local next_of = finder_of(wanted)
  return function(at)
    at = next_of(at)
    while at do
      local found = after(at)
      if found then return found end
      at = next_of(at + 1)
    end
  end
end

BUILDERS["("] = function(part, after)
  local place = part.place
  return function(at)
    starts[place] = at
    return after(at)
  end
end

BUILDERS[")"] = function(part, after)
  local place = part.place
  return function(at)
    ends[place] = at
    return after(at)
  end
end

BUILDERS["%1"] = function(part, after)
  local place, is_position = part.place, part.is_position
  return function(at)
    if is_position then return nil end
    local size = ends[place] - starts[place]
    allow(size / 20)
    if sub(text, starts[place], ends[place] - 1) == sub(text, at, at + size - 1) then return after(at + size) end
  end
end

BUILDERS["%b"] = function(part, after)
  local first, last = part.first, part.last
  return function(at)
    if byte(text, at) ~= first then return nil end
    local depth = 1
    for each = at + 1, #text do
      local code = byte(text, each)
      if code == last then
        depth = depth - 1
        if depth == 0 then return after(each + 1) end
      elseif code == first then depth = depth + 1
      end
    end
  end
end

BUILDERS["%f"] = function(part, after)
  local set = part.set
  return function(at)
    if not set[at > 1 and byte(text, at - 1) or 0] and set[byte(text, at) or 0] then return after(at) end
  end
end

BUILDERS["$"] = function()
  return function(at) return at == #text + 1 and at or nil end
end

-- Lua reports a malformed part only when the search reaches it.
BUILDERS.error = function(part)
  return function() error(part.problem) end
end

local function finish(at) return at end

-- Optimization for a pattern that begins with a repeated class. If it fails at one position, it also fails in the
-- rest of that run of characters, because all possible ends were already tried. Returns a function that finds the
-- end of the run. This does not work with back references, which depend on the start of the match.
local function run_end_of(parts)
  local first
  for _, part in ipairs(parts) do
    if part.kind == "%1" then return nil end
    if part.kind ~= "(" then first = first or part end
  end
  if first and find(first.kind, "^[*+-]$") then return runs_of(first) end
end

-- Compiles a pattern to a search function, which returns the start of the match and the position after it.
local function build(parts)
  local after, wanted = finish, nil
  for place = #parts, 1, -1 do
    local part = parts[place]
    after = BUILDERS[part.kind](part, after, wanted)
    if part.kind == "" or part.kind == "+" then
      -- `literal` is the fixed prefix of the rest of the pattern, if there is one.
      local character = part.kind == "" and match(part.class, "^%%?([^%w.%[%%])$") or match(part.class, "^%w$")
      local rest = part.kind == "" and wanted and wanted.literal or ""
      part.literal = character and #rest < CLASS_BYTES_MAX and character .. rest or character
      wanted = part
    elseif part.kind ~= "(" and part.kind ~= ")" then wanted = nil
    end
  end
  if parts.is_anchored then
    return function(at)
      local stop = after(at)
      if stop then return at, stop end
    end
  end
  local next_of, run_end = wanted and finder_of(wanted), run_end_of(parts)
  return function(at)
    while at <= #text + 1 do
      if next_of then at = next_of(at) end
      if not at then return nil end
      local stop = after(at)
      if stop then return at, stop end
      at = run_end and max(run_end(at), at + 1) or at + 1
    end
  end
end

-- Returns one capture of the last match. In a pattern without captures, capture 1 is the whole match.
local function capture(parts, place, first, stop)
  if place > parts.captures then
    if place == 1 then return sub(text, first, stop - 1) end
    error("invalid capture index")
  end
  if parts.positions[place] then return starts[place] end
  if not parts.closed[place] then error("unfinished capture") end
  return sub(text, starts[place], ends[place] - 1)
end

-- Returns all captures of the last match. For a pattern without captures, returns the whole match if `first` is
-- given.
local function captures(parts, first, stop)
  local found, count = {}, parts.captures
  if count == 0 and first then count = 1 end
  for place = 1, count do found[place] = capture(parts, place, first, stop) end
  return unpack(found, 1, count)
end

-- Searches from position `at`. Returns the start of the match and the position after it.
local function search(parts, subject, at)
  parts.search = parts.search or build(parts)
  text = subject
  return parts.search(at)
end

return {search = search, capture = capture, captures = captures}
