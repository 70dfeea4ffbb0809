-- Parses Lua patterns and estimates the worst-case cost of a search, in steps (see `limits.lua`).

local byte, find, match, sub, char = string.byte, string.find, string.match, string.sub, string.char
local ipairs, max, next = ipairs, math.max, next

-- Maximum number of cached patterns, and maximum length of a pattern that is cached and analyzed.
local PATTERNS_MAX, PATTERN_BYTES_MAX = 100, 100
local CAPTURES_MAX = 32

-- Cache of the character codes that `.` and classes like `%a` match.
local NAMED = {}

-- Returns the set of character codes that a class matches.
local function members(class)
  if NAMED[class] then return NAMED[class] end
  if class == "." or find(class, "^%%[acdlpsuwxzACDLPSUWXZ]$") then
    local found = {}
    for code = 0, 255 do found[code] = find(char(code), class) and true end
    NAMED[class] = found
    return found
  end
  if #class < 3 then return {[byte(class, -1)] = true} end
  local found, is_negative = {}, sub(class, 2, 2) == "^"
  local at, last = is_negative and 3 or 2, #class - 1
  while at <= last do
    local first = byte(class, at)
    if first == 37 then
      for code in next, members(sub(class, at, at + 1)) do found[code] = true end
      at = at + 2
    elseif byte(class, at + 1) == 45 and at + 2 <= last then
      for code = first, byte(class, at + 2) do found[code] = true end
      at = at + 3
    else
      found[first] = true
      at = at + 1
    end
  end
  if not is_negative then return found end
  local others = {}
  for code = 0, 255 do others[code] = not found[code] or nil end
  return others
end

-- Returns the end position of the class that starts at `at`, or nil and an error message.
local function class_end(pattern, at)
  local first = sub(pattern, at, at)
  if first == "%" then
    if at == #pattern then return nil, "malformed pattern (ends with '%')" end
    return at + 1
  end
  if first ~= "[" then return at end
  at = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
  repeat
    if at > #pattern then return nil, "malformed pattern (missing ']')" end
    at = at + (sub(pattern, at, at) == "%" and at < #pattern and 2 or 1)
  until sub(pattern, at, at) == "]"
  return at
end

-- Splits a pattern into parts. For a class, `kind` is its quantifier (`*+-?`). For other parts, `kind` names the
-- type of the part. Parsing stops at the first invalid part.
local function parse(pattern)
  -- Lua ignores the rest of a pattern after a zero byte.
  pattern = sub(pattern, 1, (find(pattern, "\0", 1, true) or 0) - 1)
  local parts = {captures = 0, positions = {}, closed = {}, is_anchored = sub(pattern, 1, 1) == "^"}
  local at, problem = parts.is_anchored and 2 or 1, nil
  while at <= #pattern do
    local first, second, last = sub(pattern, at, at), sub(pattern, at + 1, at + 1), at
    local part = {kind = first}
    if first == "(" then
      part.place = parts.captures + 1
      if part.place > CAPTURES_MAX then problem = "too many captures" else parts.captures = part.place end
      if second == ")" then
        parts.positions[part.place], parts.closed[part.place], last = true, true, at + 1
      end
    elseif first == ")" then
      part.place = parts.captures
      while parts.closed[part.place] do part.place = part.place - 1 end
      if part.place == 0 then problem = "invalid pattern capture" else parts.closed[part.place] = true end
    elseif first == "%" and second == "b" then
      part.kind, part.first, part.last, last = "%b", byte(pattern, at + 2), byte(pattern, at + 3), at + 3
      if not part.last then problem = "unbalanced pattern" end
    elseif first == "%" and second == "f" then
      part.kind = "%f"
      if sub(pattern, at + 2, at + 2) ~= "[" then problem = "missing '[' after '%f' in pattern"
      else last, problem = class_end(pattern, at + 2)
      end
      if not problem then part.set = members(sub(pattern, at + 2, last)) end
    elseif first == "%" and find(second, "^%d") then
      part.kind, part.place, last = "%1", second + 0, at + 1
      part.is_position = parts.positions[part.place]
      if not parts.closed[part.place] then problem = "invalid capture index" end
    elseif first ~= "$" or at < #pattern then
      last, problem = class_end(pattern, at)
      if not problem then
        part.class = sub(pattern, at, last)
        part.set, part.kind = members(part.class), match(pattern, "^[*+?-]", last + 1) or ""
        if find(part.class, "^[$^*+?-]$") then part.class = "%" .. part.class end
        last = last + #part.kind
      end
    end
    if problem then part, parts.is_broken, last = {kind = "error", problem = problem}, true, #pattern end
    parts[#parts + 1] = part
    at = last + 1
  end
  for place = 1, parts.captures do parts.is_broken = parts.is_broken or not parts.closed[place] end
  return parts
end

-- Returns whether a part can end at several positions, because a later part can begin with the same characters.
local function is_ambiguous(parts, place)
  for after = place + 1, #parts do
    local following = parts[after]
    for code in next, parts[place].set do
      if following.set[code] then return true end
    end
    if following.sign == "" or following.sign == "+" then return false end
  end
  return false
end

-- Estimates the worst case of a search and returns `{power, steps}`. Backtracking may try every combination of
-- `power` positions in the text, and each combination costs `steps`.
local function analyze(pattern, all)
  local parts, has_end = {}, sub(pattern, -1) == "$"
  for _, part in ipairs(all) do
    if part.class then parts[#parts + 1] = {set = part.set, class = part.class, sign = part.kind}
    -- The cost of `%` parts, such as back references, grows with the length of the text.
    elseif find(part.kind, "%", 1, true) then parts[#parts + 1] = {set = members("."), sign = "+"}
    end
  end
  local count, ambiguous, others, rest, factor, run = #parts, 0, 0, 0, 1, 0
  if not has_end then
    -- Optional parts at the end of the pattern always match, and so do the extra repetitions of a `+` before them.
    while #parts > 0 and find(parts[#parts].sign, "[*?-]") do parts[#parts], rest = nil, 1 end
    if #parts > 0 and parts[#parts].class and parts[#parts].sign == "+" then parts[#parts].sign, rest = "", 1 end
  end
  local is_rest_optional = has_end
  for place = #parts, 1, -1 do
    local part, has_choice = parts[place], is_ambiguous(parts, place)
    if is_rest_optional and part.class == "." and (part.sign == "*" or part.sign == "-") then
      -- From here to the end of the text, the pattern always matches. Only `.-` tries the parts after it repeatedly.
      rest, ambiguous, others = has_choice and part.sign == "-" and ambiguous + 2 or 1, 0, 0
      for after = place, #parts do parts[after] = nil end
    elseif part.sign == "" then
      run = run + 1
      factor = max(factor, run)
    else
      if part.sign == "?" then factor = has_choice and factor * 2 or factor
      elseif has_choice then ambiguous = ambiguous + 1
      else others = 1
      end
      run = 0
    end
    is_rest_optional = is_rest_optional and find(part.sign, "[*?-]") ~= nil
  end
  local power = max(rest, ambiguous + others + (sub(pattern, 1, 1) == "^" and 0 or 1))
  return {power = power, steps = factor * (power > 1 and 1 / 8 or (count + 1) / 8)}
end

local known, known_count = {}, 0

-- Returns the parsed pattern and the worst-case steps of the C function.
return function(text, pattern)
  local parts = known[pattern]
  if not parts then
    parts = parse(pattern)
    if #pattern <= PATTERN_BYTES_MAX then
      if not parts.is_broken then parts.work = analyze(pattern, parts) end
      if known_count == PATTERNS_MAX then known, known_count = {}, 0 end
      known[pattern], known_count = parts, known_count + 1
    end
  end
  local work = parts.work
  if not work then return parts, 1 / 0 end
  local size, steps = #text + 1, work.steps
  for place = 1, work.power do steps = steps * size / place end
  return parts, steps
end
