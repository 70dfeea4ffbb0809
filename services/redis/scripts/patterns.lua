-- Parses Lua patterns and estimates the worst-case cost of a search, in steps (see `limits.lua`).

local allow = ...

local byte, find, gmatch, match, sub, char =
  string.byte, string.find, string.gmatch, string.match, string.sub, string.char
local gsub, ipairs, max, min, next = string.gsub, ipairs, math.max, math.min, next

-- Maximum number of cached patterns, and maximum length of a pattern that is cached and analyzed.
local PATTERNS_MAX, PATTERN_BYTES_MAX = 100, 100
-- Maximum length of a text that is scanned for an estimate. The scan itself takes time.
local TEXT_BYTES_MAX = 100 * 1024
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
  pattern = match(pattern, "^%Z*")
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

-- Returns the negation of a character class.
local function complement(class)
  if sub(class, 1, 2) == "[^" then return "[" .. sub(class, 3) end
  return "[^" .. gsub(class, "^%[(.*)%]$", "%1") .. "]"
end

-- Estimates the worst case of a search and returns `{power, steps, classes}`. Backtracking may try every combination
-- of `power` positions in the text, and each combination costs `steps`. All positions except the first lie in a run
-- of characters from one of `classes`, so a text with only short runs is cheaper.
local function analyze(pattern, all)
  local parts, has_end = {}, sub(pattern, -1) == "$"
  for _, part in ipairs(all) do
    if part.class then parts[#parts + 1] = {set = part.set, class = part.class, sign = part.kind}
    -- The cost of `%` parts, such as back references, grows with the length of the text.
    elseif find(part.kind, "%", 1, true) then parts[#parts + 1] = {set = members("."), sign = "+"}
    end
  end
  local count, ambiguous, others, rest, factor, run, classes = #parts, 0, 0, 0, 1, 0, {}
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
      -- `.-,` at the end of a pattern stops at the first comma.
      local is_stopped = part.sign == "-" and not has_end and place == #parts - 1 and parts[#parts].sign == ""
      classes[#classes + 1] = is_stopped and complement(parts[#parts].class) or part.class or "."
    end
    is_rest_optional = is_rest_optional and find(part.sign, "[*?-]") ~= nil
  end
  local power = max(rest, ambiguous + others + (sub(pattern, 1, 1) == "^" and 0 or 1))
  return {power = power, steps = factor * (power > 1 and 1 / 8 or (count + 1) / 8), classes = classes}
end

-- Returns one more than the length of the longest run of characters from any one of the classes.
local function longest_run(text, classes)
  local found = 1
  for _, class in ipairs(classes) do
    if class == "." then return #text + 1 end
    for run in gmatch(text, class .. "+") do found = max(found, #run + 1) end
  end
  return found
end

local known, known_count = {}, 0

-- Returns the parsed pattern and the worst-case steps of the C function. With `is_repeated`, the steps cover all
-- searches in the text. Only in that case is the text scanned for a better estimate, because the scan takes time.
return function(text, pattern, is_repeated)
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
  if steps < 5000 or work.power < 2 or not is_repeated or size > TEXT_BYTES_MAX then return parts, steps end
  allow(size * #work.classes / 10)
  local run = longest_run(text, work.classes)
  return parts, min(steps, work.steps * size * run ^ (work.power - 1))
end
