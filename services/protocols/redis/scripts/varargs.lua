-- Rewrites functions with named parameters and `...`, which overflow the stack of Lua 5.1.5 (CVE-2014-5461).
--
-- Lua reserves stack space for such a function first, and then pushes a nil for each missing argument. So the
-- function's frame can end outside the stack. The rewritten function has the same results and line numbers:
--
--   function(a, b, ...) return ... end
--   function(...) local a, b = ...; return select(3, ...) end
--
-- A function that never reads `...` is safe. Lua builds the table `arg` for it, and reserves the space again.

local allow, select_name = ...

local concat, find, match, sub = table.concat, string.find, string.match, string.sub

-- Lua reserves one spare slot. The sandbox's own functions are not rewritten, so their calls must respect this limit.
local MISSING_ARGUMENTS_MAX = 1
-- The cost of a token in steps (see `limits.lua`).
local TOKEN_STEPS = 10

-- Returns the end of the long string that starts at `at`, or nil if none starts there.
local function long_string_end(text, at)
  local level = match(text, "^%[(=*)%[", at)
  return level and find(text, "]" .. level .. "]", at, true) + #level + 1
end

-- Returns the end of the word, string, comment or symbol that starts at `at`.
local function token_end(text, at)
  local first = sub(text, at, at)
  if first == "[" then return long_string_end(text, at) or at
  elseif first == "-" and sub(text, at, at + 1) == "--" then
    return long_string_end(text, at + 2) or find(text, "[\r\n]", at) or #text
  elseif first == '"' or first == "'" then
    local special = "[\\" .. first .. "]"
    at = find(text, special, at + 1)
    while sub(text, at, at) ~= first do at = find(text, special, at + 2) end
    return at
  end
  local _, last = find(text, first == "." and "^%.%.?%.?" or "^[%w_]+", at)
  return last or at
end

-- Reads a token between `function` and `)`. `keep` makes the token replaceable and returns its index.
local function read_header(scope, token, keep)
  if token == ":" then scope.implicit = 1
  elseif token == "(" then scope.open = keep()
  elseif token == "," then scope.comma, scope.named = keep(), scope.named + 1
  elseif token == ")" then scope.close = keep()
  end
end

-- Takes source code that Lua has compiled without an error. Returns the safe source, or nil and an error.
return function(text)
  if not find(text, "...", 1, true) and not find(text, "\0", 1, true) then return text end
  local pieces, copied, first, last = {}, 0, find(text, "%S"), nil
  -- The enclosing function of each open block.
  local scopes = {{named = 0, implicit = 0, close = 0}}
  local follows_call = false

  local function keep()
    local count = #pieces
    pieces[count + 1], pieces[count + 2], copied = sub(text, copied + 1, first - 1), sub(text, first, last), last
    return count + 2
  end

  while first do
    last = token_end(text, first)
    allow(TOKEN_STEPS)
    local token, scope, is_call = sub(text, first, last), scopes[#scopes], false
    -- Lua reads a zero byte after a dot as another dot, and after a digit as a part of the number.
    if token == "\0" then return nil, "unexpected zero byte outside a string"
    elseif sub(token, 1, 2) == "--" then is_call = follows_call
    elseif not scope.close then read_header(scope, token, keep)
    elseif token == "function" then scopes[#scopes + 1] = {named = 0, implicit = 0}
    elseif token == "do" or token == "if" then scopes[#scopes + 1] = scope
    elseif token == "end" then scopes[#scopes] = nil
    -- A bracket after `...` begins a new statement. After a call, it would continue the expression.
    elseif token == "(" and follows_call then pieces[keep()] = ";("
    elseif token == "..." and scope.implicit + scope.named > MISSING_ARGUMENTS_MAX then
      -- Lua's implicit local `arg` is nil here, and hides a parameter of that name.
      pieces[scope.open], pieces[scope.comma], pieces[scope.close] = "(...) local ", "=", "; arg = nil;"
      pieces[keep()], is_call = " " .. select_name .. "(" .. scope.named + 1 .. ", ...)", true
    end
    first, follows_call = find(text, "%S", last + 1), is_call
  end
  return concat(pieces) .. sub(text, copied + 1)
end
